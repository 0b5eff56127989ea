// Drawing helpers that all pages share: SVG elements, and a colour for each term.
const SVG = "http://www.w3.org/2000/svg";
const byId = (id) => document.getElementById(id);

function el(parent, name, attributes = {}, text) {
  const node = document.createElementNS(SVG, name);
  for (const key in attributes) node.setAttribute(key, attributes[key]);
  if (text !== undefined) node.textContent = text;
  parent.append(node);
  return node;
}

// Neighbouring terms get different hues. Red is reserved for problems.
const hue = (term) => Math.round(55 + (term * 0.618034 % 1) * 280);
