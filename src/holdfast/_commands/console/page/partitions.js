// The section of the page that shows the sets of partitions.

import { element, create, set_rows, set_text, create_table } from "./dom.js";
import { colour, Ring } from "./ring.js";
import { number } from "./format.js";

let fleet = null, places = {};
const sets = new Map(); // the elements of each set of partitions, by its name

export const total = () => {
  const all = fleet ? fleet.partitions : [];
  const sum = (what) => all.reduce((total, one) => total + what(one), 0);
  return { all: sum((one) => one.count), unowned: sum((one) => one.unowned.length), moving: sum((one) => one.handing_over.length) };
};

export const update_places = (data) => { places = data; };
export function update(data) {
  fleet = data;
  draw();
}

const health = (one) => ({ text: one.health, kind: one.health === "alive" ? "" : "warn" });

export function draw() {
  if (!fleet) return;
  element("partitions").hidden = !fleet.partitions.length;
  for (const name of sets.keys()) {
    if (!fleet.partitions.some((one) => one.name === name)) { sets.get(name).part.remove(); sets.delete(name); }
  }
  for (const one of fleet.partitions) show_set(one);
}

// Show one set of partitions: a ring chart of their owners, and a table of the members that share them.
function show_set(one) {
  if (!sets.has(one.name)) sets.set(one.name, new_set(one.name));
  const { ring, state, body, middle } = sets.get(one.name);
  const all = places[one.name] ?? [];
  const changed = JSON.stringify(all);
  if (ring.last !== changed) { ring.last = changed; ring.show(all); }
  set_text(middle, number(one.count));
  const owned = one.count - one.unowned.length;
  const parts = [one.unowned.length ? `${number(owned)} of ${number(one.count)} owned` : "all owned"];
  if (one.handing_over.length) parts.push(`${number(one.handing_over.length)} between two owners`);
  set_text(state, parts.join(", "));
  state.className = one.unowned.length ? "warn" : "soft";
  set_rows(body, one.members, (member) => [
    { text: member.name, colour: colour(member.name) },
    member.claim ? health(member.claim) : { text: member.leaving ? "leaving" : "gone", kind: "warn" },
    { text: number(member.owned), kind: "number" },
    { text: member.wanted == null ? "" : number(member.wanted), kind: "number" },
  ]);
}

function new_set(name) {
  const ring = new Ring(), state = create("p"), middle = create("b");
  const owners = create_table(`Who owns how many of ${name}`, ["Member"], ["Health"], ["Owns", "number"], ["Should", "number"]);
  const inside = create("p", {}, middle, create("span", { textContent: "partitions" }));
  const round = create("div", { className: "round", ariaHidden: "true" }, ring.canvas, inside);
  const heading = create("div", { className: "bar" }, create("h3", { textContent: name }), state);
  const contents = create("div", { className: "beside" }, round, create("div", { className: "rows" }, owners));
  const part = create("div", { className: "set" }, heading, contents);
  element("partitions").append(part);
  return { part, ring, state, body: owners.tBodies[0], middle };
}
