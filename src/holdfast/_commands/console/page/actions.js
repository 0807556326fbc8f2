// Follows the actions that the console runs, whichever page has started them, and shows a notice for each. The tab's
// storage has what is known of them, so that a reload changes nothing, even if the console was restarted.

import { now } from "./format.js";
import { Notice, SUCCESS_MS } from "./notices.js";

export const UNKNOWN_OUTCOME = "The outcome is unknown: check the page before you try again.";
const KEPT = 200; // how many actions a tab remembers; the console reports fewer

// Each action by its id. Its state is "running", "done" or "warning", or "unknown" if it was running when last heard of.
const known = new Map(JSON.parse(sessionStorage.getItem("actions")));
const notices = new Map();
const awaited = new Map(); // the function that resolves each promise of `end_of`

const save = () => sessionStorage.setItem("actions", JSON.stringify([...known].slice(-KEPT)));

// Return the running action with this key, if there is one.
export const running = (key) => known.values().find((action) => action.key === key && action.state === "running");

// Return a promise that resolves when the action with this id no longer runs.
export function end_of(id) {
  if (known.has(id) && known.get(id).state !== "running") return Promise.resolve();
  return new Promise((resolve) => awaited.set(id, resolve));
}

// Apply the console's list of its running and recent actions.
export function update(actions) {
  const listed = new Set(actions.map((action) => action.id));
  lose_track((action) => !listed.has(action.id));
  for (const action of actions) {
    const is_followed = known.has(action.id) || awaited.has(action.id);
    const is_old = !is_followed && action.ended_at !== null && now() - action.ended_at > SUCCESS_MS / 1000;
    if (!is_old) record(action);
    else if (action.state === "warning") record({ ...action, text: `${new Date(action.ended_at * 1000).toLocaleString("en-GB")}: ${action.text}` });
  }
}

// Say that the outcome of running actions is unknown, until the console reports them again.
export function lose_track(is_lost = () => true) {
  for (const action of known.values()) {
    if (action.state === "running" && is_lost(action)) record({ ...action, state: "unknown" });
  }
}

function record(action) {
  const { id, state, text } = action;
  if (known.get(id)?.state === state) {
    if (state === "running") notices.get(id).show(text);
    return;
  }
  known.set(id, action);
  save();
  notices.get(id)?.remove();
  show(action);
  if (state !== "running") {
    awaited.get(id)?.();
    awaited.delete(id);
  }
}

function show(action) {
  const doubt = action.state === "unknown" ? `: the page has lost track of this. ${UNKNOWN_OUTCOME}` : "";
  const notice = new Notice(action.text + doubt, () => {
    action.is_dismissed = true;
    notices.delete(action.id);
    save();
  });
  notices.set(action.id, notice);
  if (action.state === "running") notice.count_from(action.began_at);
  else if (action.state === "done") notice.succeed();
  else notice.warn();
}

for (const action of known.values().filter(({ is_dismissed }) => !is_dismissed)) {
  if (action.state === "unknown") action.state = "running"; // the reload itself may have cut the connection
  show(action);
}
