// The section of the page that shows replicated stores: the state of each node, and the progress of moving data between
// nodes.

import { element, create, set_rows, set_text, create_table } from "./dom.js";
import { changes, drain, is_draining } from "./changes.js";
import { number } from "./format.js";

const parts = new Map();

export function update(stores) {
  element("stores").hidden = !stores.length;
  for (const one of stores) {
    if (!parts.has(one.name)) parts.set(one.name, new_part(one.name));
    show(parts.get(one.name), one);
  }
}

function new_part(name) {
  const nodes = create_table(`Nodes of ${name}`, ["Node"], ["Where"], ["State"], ["Weight", "number"], [""]);
  const state = create("p"), trouble = create("p", { className: "warn" });
  const bar = create("progress", { ariaLabel: `Progress of the change of ${name}` });
  const heading = create("div", { className: "bar" }, create("h3", { textContent: name }), state);
  const part = create("div", { className: "set" }, heading, bar, create("div", { className: "rows" }, nodes), trouble);
  nodes.tBodies[0].addEventListener("click", ({ target }) => {
    if (target.closest("button")) drain(name, target.closest("tr").item.name);
  });
  element("stores").append(part);
  return { state, nodes, bar, trouble };
}

function show({ state, nodes, bar, trouble }, one) {
  set_text(trouble, one.trouble);
  trouble.hidden = !trouble.textContent;
  bar.hidden = !one.moving;
  nodes.hidden = !one.nodes;
  if (!one.nodes) return;
  const { done, of } = one.progress ?? { done: 0, of: 1 };
  bar.max = of;
  bar.value = done;
  const copies = `${one.replicas} copies, ${one.write} written, ${one.read} read`;
  set_text(state, one.moving ? `${number(done)} of ${number(of)} partitions moved` : copies);
  const state_of = (node) =>
    [node.state, node.trouble, node.hinted.length && `hints for ${node.hinted.join(", ")}`].filter(Boolean).join(", ");
  const has_spare_node = one.nodes.filter((node) => node.weight > 0).length > one.replicas;
  const can_drain = changes.allowed && has_spare_node && !one.moving && !is_draining(one.name);
  set_rows(nodes.tBodies[0], one.nodes, (node) => [
    { text: node.name, kind: "wraps" },
    { text: node.url, kind: "wraps" },
    { text: state_of(node), kind: node.state === "serving" && !node.trouble ? "good" : "warn" },
    { text: node.weight === 0 ? "drained" : String(node.weight), kind: "number" },
    can_drain && node.weight > 0 ? { text: "Drain…", button: `Drain ${node.name}` } : "",
  ], (node) => node.name);
}
