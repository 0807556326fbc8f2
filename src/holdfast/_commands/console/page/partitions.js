// The section of the page that shows the sets of partitions.

import { element, create, set_rows, set_text, create_table } from "./dom.js";
import { colour, Ring } from "./ring.js";
import { number, span } from "./format.js";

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

element("filter").addEventListener("input", draw);

// Return whether each word of the filter is in the name of the set, or of one of its members.
function matches_filter(one) {
  const names = [`partitions:${one.name}`, ...one.members.flatMap((member) => [member.name, member.owner])];
  const text = names.join(" ").toLowerCase();
  return element("filter").value.toLowerCase().split(/\s+/).every((word) => text.includes(word));
}

export function draw() {
  if (!fleet) return;
  element("partitions").hidden = !fleet.partitions.some(matches_filter);
  for (const name of sets.keys()) {
    if (!fleet.partitions.some((one) => one.name === name)) { sets.get(name).part.remove(); sets.delete(name); }
  }
  for (const one of fleet.partitions) show_set(one);
}

// Show one set of partitions: a ring chart of their owners, a table of the members, and one of their work.
function show_set(one) {
  if (!sets.has(one.name)) sets.set(one.name, new_set(one.name));
  const { part, ring, state, owners, work, middle } = sets.get(one.name);
  part.hidden = !matches_filter(one);
  const all = places[one.name] ?? [];
  const changed = JSON.stringify(all);
  if (ring.last !== changed) { ring.last = changed; ring.show(all); }
  set_text(middle, number(one.count));
  const owned = one.count - one.unowned.length;
  const parts = [one.unowned.length ? `${number(owned)} of ${number(one.count)} owned` : "all owned"];
  if (one.handing_over.length) parts.push(`${number(one.handing_over.length)} between two owners`);
  if (one.held_back.length) parts.push(`${number(one.held_back.length)} may be held back`);
  set_text(state, parts.join(", "));
  state.className = one.unowned.length ? "warn" : "soft";
  set_rows(owners, one.members, (member) => [
    { text: member.name, colour: colour(member.name) },
    { text: member.state, kind: member.state === "alive" ? "" : "warn" },
    { text: number(member.owned), kind: "number" },
    { text: member.wanted == null ? "" : number(member.wanted), kind: "number" },
  ]);
  const numbers = numbers_by_owner(all);
  const working = one.members.filter((member) => member.claim || member.owned);
  work.parentElement.hidden = !working.length;
  set_rows(work, working, (member) => [
    { text: member.name, colour: colour(member.name) },
    { text: ranges(numbers.get(member.name) ?? []), kind: "ranges" },
    { text: member.load?.toLocaleString("en", { maximumFractionDigits: member.load < 100 ? 3 : 0 }) ?? "–", kind: "number" },
    { text: last_save(member.saves), kind: "number" },
    { text: member.saves ? number(member.saves.refused) : "unknown", kind: member.saves?.refused ? "number warn" : "number" },
  ]);
}

// Only the application knows whether there is work to do, so an old checkpoint is no warning.
function last_save(saves) {
  if (!saves) return "unknown";
  return saves.saved_at === null ? "none yet" : `${span(fleet.at - saves.saved_at)} ago`;
}

function numbers_by_owner(all) {
  const numbers = new Map();
  for (const { owner, partition } of all) {
    if (!numbers.has(owner)) numbers.set(owner, []);
    numbers.get(owner).push(partition);
  }
  return numbers;
}

// Format ascending numbers as in "0–3, 7".
function ranges(numbers) {
  const runs = [];
  for (const one of numbers) {
    if (runs.at(-1)?.last === one - 1) runs.at(-1).last = one;
    else runs.push({ first: one, last: one });
  }
  return runs.map(({ first, last }) => (first === last ? first : `${first}–${last}`)).join(", ");
}

function new_set(name) {
  const ring = new Ring(), state = create("p"), middle = create("b");
  const owners = create_table(`Who owns how many of ${name}`, ["Member"], ["Health"], ["Owns", "number"], ["Should", "number"]);
  const work = create_table(`The work of each member of ${name}`,
    ["Member"], ["Partitions"], ["Load", "number"], ["Last save", "number"], ["Refused", "number"]);
  work.className = "work";
  const inside = create("p", {}, middle, create("span", { textContent: "partitions" }));
  const round = create("div", { className: "round", ariaHidden: "true" }, ring.canvas, inside);
  const heading = create("div", { className: "bar" }, create("h3", { textContent: name }), state);
  const contents = create("div", { className: "beside" }, round, owners);
  const part = create("div", { className: "set" }, heading, contents, work);
  element("partitions").append(part);
  return { part, ring, state, owners: owners.tBodies[0], work: work.tBodies[0], middle };
}
