// A scenario that grows by clicks, and is run anew after each.
const byId = (id) => document.getElementById(id);
const [scenario, picture, told] = ["scenario", "picture", "told"].map(byId);
const FAULTS = {
  "kill -9": (who, time) => `crash ${who}, restart after ${time}`,
  "power off": (who, time) => `crash ${who} silently, restart after ${time}`,
  freeze: (who, time) => `pause ${who} for ${time}`,
  "cut off": (who, time) => `isolate ${who} for ${time}`,
  "cut off with one other": (who, time) => `partition ${who} + 1 | rest for ${time}`,
  "hears nobody": (who, time) => `deafen ${who} for ${time}`,
  "slow disk": (who, time) => `disk ${who} slow 100ms for ${time}`,
  "cut one link": (who, time) => `cut ${who} <-> n${byId("peer").value} for ${time}`,
};
let chosen = { t: 6.5e6, node: 0 };
let running;

const who = () => (chosen.node ? `n${chosen.node}` : "leader");
const when = () => `${(chosen.t / 1e6).toFixed(3)}s`;

function choose(moment) {
  chosen = moment;
  byId("where").textContent = `At ${when()}, ${who()}:`;
  // A node has no link to itself.
  if (Number(byId("peer").value) === chosen.node) byId("peer").value = chosen.node === 1 ? 2 : 1;
}

async function run() {
  const seed = byId("seed").value;
  byId("save").href = URL.createObjectURL(new Blob([scenario.value]));
  told.textContent = "…";
  const asked = ["view", "-", "--out", "-", "--seed", seed];
  const { code, output, problems } = await sim(asked, scenario.value);
  told.className = code ? "bad" : "";
  told.textContent = problems;
  if (code) return;
  const { t, node } = chosen;
  picture.onload = () => picture.contentWindow.postMessage({ t, node }, "*");
  picture.srcdoc = output;
  const trace = /"trace":"(\w+)"/.exec(output)[1];
  told.textContent = `cargo sim run playground.scenario --seed ${seed}\ntrace ${trace}`;
}

for (const [name, fault] of Object.entries(FAULTS)) {
  const button = document.createElement("button");
  button.textContent = name;
  button.addEventListener("click", () => {
    const line = `at ${when()} ${fault(who(), `${byId("length").value}s`)}`;
    scenario.value = `${scenario.value.trimEnd()}\n${line}\n`;
    running = run();
  });
  byId("buttons").append(button);
}
byId("faults").addEventListener("submit", (event) => event.preventDefault());
byId("run").addEventListener("click", run);
byId("seed").addEventListener("change", run);
addEventListener("message", (event) => {
  if (event.source === picture.contentWindow) choose(event.data);
});
choose(chosen);

// `?selftest`: the page uses itself, and writes the scenario and its trace to the console.
run().then(async () => {
  if (!new URLSearchParams(location.search).has("selftest")) return;
  for (const name of ["freeze", "cut one link"]) {
    [...byId("buttons").children].find((button) => button.textContent === name).click();
    await running;
  }
  const report = `${scenario.value}${told.textContent.split("\n")[1]}\n`;
  console.log(`selftest:${btoa(report)}`);
});
