// The sections of the page that show elections, groups, failovers and recent events.

import { changes, hand_over } from "./changes.js";
import { element, create, set_rows, set_text } from "./dom.js";
import { clock, exact, now, span } from "./format.js";

let fleet = null;
const stories = new Map(); // the <details> element that shows each failover's timeline

// Count the members of elections, groups and partitions. A process that is in several of them counts once.
export const members = () => {
  const all = new Set(), suspect = new Set();
  for (const claims of fleet ? [
    ...fleet.elections.map((one) => [one.leader, ...one.candidates]),
    ...fleet.groups.map((one) => one.members),
    ...fleet.partitions.map((one) => one.members.map((member) => member.claim)),
  ] : []) {
    const times = new Map();
    for (const { owner, health } of claims.filter(Boolean)) {
      times.set(owner, (times.get(owner) ?? 0) + 1);
      const member = `${times.get(owner)} ${owner}`;
      all.add(member);
      if (health !== "alive") suspect.add(member);
    }
  }
  return { all: all.size, suspect: suspect.size };
};

// Return when the displayed data was read from the engine.
export const seen = () => fleet?.at;

export function update(data) {
  fleet = data;
  draw();
}

const since = (claim) => ({ text: span(now() - fleet.at + claim.age_s), kind: "number" });
const health = (one) => ({ text: one.health, kind: one.health === "alive" ? "" : "warn" });

element("elections").addEventListener("click", ({ target }) => {
  if (target.closest("td button")) hand_over(target.closest("tr").item.one);
});

export function draw() {
  if (!fleet) return;
  const { elections, groups, failovers } = fleet;
  element("elections").hidden = !elections.length;
  set_rows(element("elections").querySelector("tbody"), elections.flatMap((one) => [
    { one, member: one.leader }, ...one.candidates.map((member) => ({ member })),
  ]), ({ one, member }) => member ? [
    one?.name ?? "",
    member.owner,
    one ? { text: one.leader.state || "leads", kind: "good" } : "stands by",
    one?.leader.since_s == null ? since(member) : { text: span(now() - fleet.at + one.leader.since_s), kind: "number" },
    one?.candidates.length && changes.allowed ? { text: "Hand over…", button: `Hand over ${one.name}` } : "",
  ] : [one.name, "nobody", { text: "no leader", kind: "warn" }, "", ""]);

  element("groups").hidden = !groups.length;
  const members = groups.flatMap((group) =>
    group.members.map((member, place) => ({ name: place ? "" : group.name, member })));
  set_rows(element("groups").querySelector("tbody"), members,
    ({ name, member }) => [name, member.owner, health(member), since(member)]);

  show_stories(failovers);
  element("nothing").hidden = Boolean(elections.length || groups.length || fleet.partitions.length);
}

// Show up to 20 failovers. Existing elements are reused, so that an expanded one stays open.
function show_stories(failovers) {
  element("failovers").hidden = !failovers.length;
  const into = element("failovers").lastElementChild, here = new Set();
  failovers.slice(0, 20).forEach((one, place) => {
    const key = JSON.stringify([one.kind, one.name, one.what, one.steps[0]]);
    here.add(key);
    let story = stories.get(key);
    if (!story) stories.set(key, story = create("details", {}, create("summary"), create("p", { className: "soft" }), create("ol")));
    if (story.steps !== one.steps.length) fill_story(story, one);
    if (into.children[place] !== story) into.insertBefore(story, into.children[place] ?? null);
  });
  for (const [key, story] of stories) if (!here.has(key)) { story.remove(); stories.delete(key); }
}

function fill_story(story, one) {
  story.steps = one.steps.length;
  const [summary, why, steps] = story.children;
  summary.replaceChildren(
    create("time", { textContent: clock(one.at) }), create("b", { textContent: `${one.kind}:${one.name}` }),
    create("span", { textContent: one.what }), create("i", { textContent: exact(one.took_s) }),
  );
  set_text(why, `${one.why}; recorded by ${one.by}`);
  steps.replaceChildren(...one.steps.map((step, place) => create("li", {},
    create("time", { textContent: place ? `+${exact(step.at - one.steps[place - 1].at)}` : clock(step.at) }),
    create("span", { textContent: step.what }),
  )));
}

// Add events to the list, which shows the latest eight. If `whole` is true, they replace all earlier ones.
export function update_events(events, whole) {
  const list = element("events").querySelector("ol");
  if (whole) list.replaceChildren();
  for (const event of events.slice(-8)) {
    const where = event.address ? create("b", { textContent: event.address }) : "";
    const className = event.kind === "out" || event.kind === "suspect" ? "warn" : "";
    const time = create("time", { textContent: clock(event.at) });
    list.prepend(create("li", { className }, time, where, create("span", { textContent: event.text })));
  }
  while (list.children.length > 8) list.lastChild.remove();
  element("events").hidden = !list.children.length;
}
