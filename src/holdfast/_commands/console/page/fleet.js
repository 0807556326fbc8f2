// The sections of the page that show elections, groups, failovers and recent events.

import { changes, hand_over } from "./changes.js";
import { element, create, set_rows, set_text } from "./dom.js";
import { clock, exact, now, span } from "./format.js";

const MOST_EVENTS = 100; // as in updates.py

let fleet = null;
let today = "";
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

const since = (seconds) => ({ text: seconds === null ? "unknown" : span(now() - fleet.at + seconds), kind: "number" });
const health = (one) => ({ text: one.health, kind: one.health === "alive" ? "" : "warn" });

// The states in which the command of `holdfast lead` does not serve, and their CSS classes.
const IDLE_STATES = new Map([["restarting", "warn"], ["holding off", "warn"], ["starting", ""], ["handing over", ""], ["resigned", ""]]);

// Return the cell for a leader's state. It is green only if the leader is known to be at work.
function leader_state(leader) {
  if (leader.health !== "alive") return health(leader);
  if (leader.since_s === null) return "admitted"; // it has not recorded that it leads, and may have died
  return { text: leader.state || "leads", kind: IDLE_STATES.get(leader.state) ?? "good" };
}

const day = (at) => new Date(at * 1000).toLocaleDateString("en-GB", { day: "numeric", month: "short" });
// Format a time, with its date unless that is today.
const moment = (at) => (day(at) === day(now()) ? clock(at) : `${day(at)} ${clock(at)}`);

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
    one ? leader_state(member) : member.health === "alive" ? "stands by" : health(member),
    since(one ? member.since_s : member.age_s),
    one?.candidates.length && changes.allowed ? { text: "Hand over…", button: `Hand over ${one.name}` } : "",
  ] : [one.name, "nobody", { text: "no leader", kind: "warn" }, "", ""], ({ one }, place) => one?.name ?? place);

  element("groups").hidden = !groups.length;
  const members = groups.flatMap((group) =>
    (group.members.length ? group.members : [null]).map((member, place) => ({ name: place ? "" : group.name, member })));
  set_rows(element("groups").querySelector("tbody"), members, ({ name, member }) => member
    ? [name, member.owner, health(member), since(member.age_s)]
    : [name, "nobody", { text: "no members", kind: "warn" }, ""]);

  notice_new_day();
  show_stories(failovers);
  element("nothing").hidden = Boolean(elections.length || groups.length || fleet.partitions.length);
}

// Show up to 20 failovers. Existing elements are reused, so that an expanded one stays open.
function show_stories(failovers) {
  element("failovers").hidden = !failovers.length;
  const into = element("failovers").lastElementChild, here = new Set();
  const focused = document.activeElement;
  failovers.slice(0, 20).forEach((one, place) => {
    const key = JSON.stringify([one.kind, one.name, one.what, one.steps[0]]);
    here.add(key);
    let story = stories.get(key);
    if (!story) stories.set(key, story = create("details", {}, create("summary"), create("p", { className: "soft" }), create("ol")));
    if (story.progress !== progress(one)) fill_story(story, one);
    if (into.children[place] !== story) into.insertBefore(story, into.children[place] ?? null);
  });
  for (const [key, story] of stories) if (!here.has(key)) { story.remove(); stories.delete(key); }
  if (into.contains(focused)) focused.focus({ preventScroll: true }); // an element that is moved loses the focus
}

const progress = (failover) => `${failover.steps.length} steps, ${took(failover)}`;

function took(failover) {
  if (failover.is_unfinished) return "unfinished";
  return failover.took_s === null ? "took: unknown" : exact(failover.took_s);
}

function fill_story(story, one) {
  story.progress = progress(one);
  const [summary, why, steps] = story.children;
  summary.replaceChildren(
    create("time", { textContent: moment(one.at) }), create("b", { textContent: `${one.kind}:${one.name}` }),
    create("span", { textContent: one.what }), create("i", { textContent: took(one) }),
  );
  set_text(why, `${one.why}; recorded by ${one.by}`);
  steps.replaceChildren(...one.steps.map((step, place) => create("li", {},
    create("time", { textContent: place ? `+${exact(step.at - one.steps[place - 1].at)}` : clock(step.at) }),
    create("span", { textContent: step.what }),
  )));
}

// Add events to the list, which shows the latest first. If `whole` is true, they replace all earlier ones.
export function update_events(events, whole) {
  const list = element("events").querySelector("ol");
  if (whole) list.replaceChildren();
  for (const event of events.slice(-MOST_EVENTS)) {
    const where = event.address ? create("b", { textContent: event.address }) : "";
    const className = ["out", "suspect", "restart"].includes(event.kind) ? "warn" : "";
    const is_timed = event.not_before === null;
    const time = create("time", { textContent: is_timed ? moment(event.at) : "unknown" });
    const bounds = is_timed ? "" : ` (between ${moment(event.not_before)} and ${moment(event.at)})`;
    list.prepend(create("li", { className, event }, time, where, create("span", { textContent: event.text + bounds })));
  }
  while (list.children.length > MOST_EVENTS) list.lastChild.remove();
  element("events").hidden = !list.children.length;
}

// After midnight, the times that are shown already need their date.
function notice_new_day() {
  if (today === day(now())) return;
  today = day(now());
  for (const story of stories.values()) story.progress = null;
  update_events([...element("events").querySelectorAll("li")].map((line) => line.event).reverse(), true);
}
