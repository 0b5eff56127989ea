// The page polls this node's `/cluster` once a second, and draws the response.
const PERIOD_MS = 1000;
const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name);
const nodeName = (node) => node === null ? "nobody" : "n" + node;
let cluster = null;
let chosen = [0, 1];

function html(parent, name, properties = {}, text) {
  const node = document.createElement(name);
  Object.assign(node, properties);
  if (text !== undefined) node.textContent = text;
  parent.append(node);
  return node;
}

function span(ms) {
  if (ms < 1000) return Math.round(ms) + " ms";
  if (ms < 60000) return (ms / 1000).toFixed(ms < 10000 ? 1 : 0) + " s";
  if (ms < 3600000) return Math.round(ms / 60000) + " min";
  return (ms / 3600000).toFixed(1) + " h";
}

const trip = (us) => us < 1000 ? us + " µs" : (us / 1000).toFixed(us < 10000 ? 1 : 0) + " ms";

function drawHead() {
  const { node, version, term, leader } = cluster;
  byId("cluster").textContent = cluster.cluster;
  const led = leader === null ? "nobody leads" : `n${leader} leads in term ${term}`;
  byId("about").textContent = `as n${node} sees it · ${led} · Quorate ${version}`;
  document.title = `${cluster.status} · ${cluster.cluster}`;
  const tones = { healthy: "good", degraded: "warn", unavailable: "bad" };
  verdict(tones[cluster.status], cluster.status);
  const problems = byId("problems");
  problems.replaceChildren();
  for (const problem of cluster.problems) html(problems, "li", {}, problem);
}

function verdict(tone, text) {
  const box = byId("verdict");
  // Write only on a change, because screen readers announce every write.
  if (box.textContent !== text) box.textContent = text;
  box.className = tone;
}

function drawMembers() {
  const alive = cluster.members.filter((member) => member.state === "alive").length;
  byId("count").textContent = `${alive} of ${cluster.members.length} alive`;
  const rows = byId("members").tBodies[0];
  rows.replaceChildren();
  for (const member of cluster.members) {
    const row = html(rows, "tr", { className: member.leads ? "leader" : "" });
    html(row, "td", {}, nodeName(member.node));
    html(row, "td", { className: "state " + member.state }, member.state);
    const part = member.leads ? "leader" : member.witness ? "witness" : member.votes ? "voter" : "–";
    html(row, "td", {}, [part, ...member.roles].join(", "));
    html(row, "td", {}, member.address);
    html(row, "td", {}, member.zone ?? "–");
    const [oldest, newest] = member.levels;
    const levels = `knows the feature levels ${oldest} to ${newest}`;
    html(row, "td", { title: levels }, "level " + newest);
    const link = member.link;
    const itself = member.node === cluster.node ? "itself" : "–";
    const latency = html(row, "td", { className: "number" }, link ? trip(link.latency_us) : itself);
    if (link?.relay) latency.title = `messages go through n${link.relay}`;
    if (link?.relay) html(latency, "small", {}, ` via n${link.relay}`);
    html(row, "td", { className: "number" }, link ? (link.loss / 10).toFixed(1) + " %" : "–");
    const quality = html(row, "td", { className: "number" }, link ? (link.quality / 1000).toFixed(2) : "–");
    if (!link) continue;
    quality.title = link.why;
    const bar = html(quality, "span", { className: "bar " + link.state });
    html(bar, "i").style.width = link.quality / 10 + "%";
  }
}

// The leader history: one band per term, the latest at the right.
function drawRibbon() {
  const ribbon = byId("ribbon");
  const width = ribbon.clientWidth;
  ribbon.replaceChildren();
  ribbon.setAttribute("viewBox", `0 0 ${width} 46`);
  const all = cluster.leaders;
  if (all.length === 0) return;
  const past = Math.max(10000, Math.min(all[0].ago_ms, 900000));
  const x = (ago) => Math.max(0, width * (1 - ago / past));
  all.forEach((led, nth) => {
    const from = x(led.ago_ms), to = nth + 1 < all.length ? x(all[nth + 1].ago_ms) : width;
    if (to - from < 0.5) return;
    const style = `--h:${hue(led.term)}`;
    const band = el(ribbon, "rect", { class: led.leader === null ? "none" : "led", style, x: from,
      y: 0, width: Math.max(1, to - from - 1), height: 26, rx: 3 });
    el(band, "title", {}, `${nodeName(led.leader)} in term ${led.term}, ${span(led.ago_ms)} ago`);
    if (to - from > 70) {
      const text = led.leader === null ? "" : `n${led.leader} · term ${led.term}`;
      el(ribbon, "text", { class: "name", x: from + 8, y: 17 }, text);
    }
  });
  el(ribbon, "text", { x: 0, y: 42 }, span(past) + " ago");
  el(ribbon, "text", { x: width, y: 42, "text-anchor": "end" }, "now");
}

const size = () => cluster.members.length;
const linkOf = (from, to) => cluster.links.find((link) =>
  link[0] === cluster.members[from]?.node && link[1] === cluster.members[to]?.node);

// The link quality matrix: each row is a reporting node, each column a peer. A one-way fault shows
// on one side of the diagonal only.
function drawMatrix() {
  const canvas = byId("matrix");
  const count = size(), scale = window.devicePixelRatio || 1;
  const width = canvas.clientWidth;
  const margin = count <= 24 ? 30 : 0;
  const cell = Math.min(44, (width - margin) / count);
  const height = margin + cell * count;
  canvas.width = width * scale;
  canvas.height = height * scale;
  canvas.style.height = height + "px";
  canvas.grid = { margin, cell };
  const draw = canvas.getContext("2d");
  draw.scale(scale, scale);
  draw.font = "11px system-ui, sans-serif";
  const gap = cell > 8 ? 1.5 : 0;
  const place = new Map(cluster.members.map((member, nth) => [member.node, nth]));
  const paint = (from, to, style) => {
    draw.fillStyle = style;
    draw.fillRect(margin + to * cell, margin + from * cell, cell - gap, cell - gap);
  };
  const [grid, good, warn, bad] = ["--grid", "--good", "--warn", "--bad"].map(colour);
  if (gap === 0) {
    // A thousand members have a million cells.
    draw.fillStyle = grid;
    draw.fillRect(margin, margin, cell * count, cell * count);
    for (let nth = 0; nth < count; nth++) {
      draw.clearRect(margin + nth * cell, margin + nth * cell, cell, cell);
    }
  } else {
    for (let from = 0; from < count; from++) {
      for (let to = 0; to < count; to++) if (from !== to) paint(from, to, grid);
    }
  }
  for (const [from, to, quality] of cluster.links) {
    if (!place.has(from) || !place.has(to)) continue;
    const tone = quality >= 70 ? good : quality >= 40 ? warn : bad;
    draw.globalAlpha = quality >= 70 ? 0.35 + (quality - 70) / 30 * 0.65 : 1;
    paint(place.get(from), place.get(to), tone);
    draw.globalAlpha = 1;
  }
  if (margin) {
    draw.fillStyle = colour("--soft");
    cluster.members.forEach((member, nth) => {
      const middle = margin + (nth + 0.5) * cell;
      draw.textAlign = "right";
      draw.fillText(nodeName(member.node), margin - 6, middle + 4);
      draw.textAlign = "center";
      draw.fillText(nodeName(member.node), middle, margin - 8);
    });
  }
  if (document.activeElement === canvas || canvas.matches(":hover")) {
    draw.strokeStyle = colour("--accent");
    draw.lineWidth = 2;
    draw.strokeRect(margin + chosen[1] * cell, margin + chosen[0] * cell, cell - gap, cell - gap);
  }
  describeLink();
}

function describeLink() {
  const [from, to] = chosen.map((nth) => cluster.members[nth]);
  if (!from || !to) return;
  const link = linkOf(...chosen);
  const names = `${nodeName(from.node)} → ${nodeName(to.node)}`;
  const text = from === to ? nodeName(from.node) + " itself"
    : !link ? `${names}: not measured`
    : link[2] === 0 ? `${names}: does not reach it`
    : `${names}: quality ${(link[2] / 100).toFixed(2)}, round trip ${trip(link[3])}`;
  if (byId("link").textContent !== text) byId("link").textContent = text;
}

function choose(from, to) {
  const within = (nth) => Math.max(0, Math.min(size() - 1, nth));
  if (within(from) === chosen[0] && within(to) === chosen[1]) return;
  chosen = [within(from), within(to)];
  drawMatrix();
}

byId("matrix").addEventListener("keydown", (event) => {
  const moves = { ArrowUp: [-1, 0], ArrowDown: [1, 0], ArrowLeft: [0, -1], ArrowRight: [0, 1] };
  const move = moves[event.key];
  if (!move || !cluster) return;
  event.preventDefault();
  choose(chosen[0] + move[0], chosen[1] + move[1]);
});
byId("matrix").addEventListener("pointermove", (event) => {
  if (!cluster) return;
  const { margin, cell } = event.target.grid;
  const at = (offset) => Math.floor((offset - margin) / cell);
  choose(at(event.offsetY), at(event.offsetX));
});

function drawRoles() {
  const rows = byId("roles").tBodies[0];
  rows.replaceChildren();
  for (const role of cluster.roles) {
    const row = html(rows, "tr");
    html(row, "td", {}, role.name);
    html(row, "td", {}, nodeName(role.holder));
    const why = role.holder === null ? "released" : "granted";
    html(row, "td", {}, `${why} at epoch ${role.epoch}`);
  }
  if (cluster.roles.length === 0) {
    html(html(rows, "tr"), "td", { colSpan: 3 }, "no role was granted yet");
  }
}

// The node that each kind of request would be routed to now, and the reason.
function drawRequests() {
  byId("strategy").textContent = cluster.strategy;
  const rows = byId("requests").tBodies[0];
  rows.replaceChildren();
  for (const request of cluster.requests) {
    const row = html(rows, "tr");
    html(row, "td", {}, request.what);
    html(row, "td", {}, nodeName(request.node));
    html(row, "td", { className: "why" }, request.why);
  }
}

function drawEvents() {
  const list = byId("events");
  list.replaceChildren();
  for (const event of cluster.events.toReversed()) {
    const item = html(list, "li", { className: event.tone });
    html(item, "time", {}, span(event.ago_ms) + " ago");
    html(item, "i");
    html(item, "span", {}, event.text);
  }
}

function draw() {
  drawHead();
  drawMembers();
  drawRibbon();
  drawMatrix();
  drawRequests();
  drawRoles();
  drawEvents();
}

// A number would round a node id above 2^53, so its digits are kept, if the browser provides them.
const exact = (_key, value, context) =>
  typeof value === "number" && value > Number.MAX_SAFE_INTEGER ? context?.source ?? value : value;

async function follow() {
  try {
    const answer = await fetch("cluster", { signal: AbortSignal.timeout(3000) });
    const body = JSON.parse(await answer.text(), exact);
    if (!answer.ok) throw new Error(body.reason);
    cluster = body;
    draw();
  } catch (error) {
    verdict("bad", `no answer from this node (${error.message})`);
  }
  setTimeout(follow, PERIOD_MS);
}

window.addEventListener("resize", () => cluster && draw());
follow();
