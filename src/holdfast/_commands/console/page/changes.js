// The actions that change something: evicting a lock's holder or waiter, handing over leadership, and draining a
// store's node. Each needs the user's confirmation and the console's access token.

import { is_rate_limit, kind_of, name_of } from "./format.js";
import { element, set_text } from "./dom.js";
import { post, read_reply, token } from "./updates.js";

export const changes = { allowed: false };

// Show a message at the bottom of the page for eight seconds.
function notify(text) {
  set_text(element("notice"), text);
  clearTimeout(notify.timer);
  notify.timer = setTimeout(() => set_text(element("notice"), ""), 8000);
}

const dialog = element("confirm"), form = dialog.querySelector("form");

// Show a dialog, and call `act` when the user confirms. `verb` is the label of the confirm button. If `act` throws, the
// dialog shows the error and stays open. The returned promise resolves to true once `act` succeeds, or to false if the
// user closes the dialog.
export function confirm(title, text, verb, act) {
  set_text(element("confirm-title"), title);
  set_text(element("confirm-text"), text);
  set_text(element("problem"), "");
  set_text(element("proceed"), verb);
  element("token").value = token.get();
  dialog.showModal();
  (token.get() ? element("cancel") : element("token")).focus();
  return new Promise((done) => {
    form.onsubmit = async (event) => {
      event.preventDefault();
      element("proceed").disabled = true;
      try {
        await act();
        dialog.onclose = null;
        dialog.close();
        done(true);
      } catch (wrong) {
        set_text(element("problem"), wrong.message);
      }
      element("proceed").disabled = false;
    };
    dialog.onclose = () => done(false);
  });
}
element("cancel").addEventListener("click", () => dialog.close());

// Send a request with the token in the dialog, and return the reply. If the server refuses, throw an error with its reason.
async function request(path, body) {
  const typed = element("token").value;
  const response = await post(path, body, typed);
  // A mistyped token must not replace the one with which the page gets its updates.
  if (response.status !== 401) token.set(typed);
  return read_reply(response);
}

export async function evict(lock, claim) {
  const kind = kind_of(lock), name = name_of(lock);
  const done = await confirm(
    `Evict ${claim.owner}?`,
    kind === "once" ? `This deletes the record ${kind}:${name}, so its work may run again.`
    : is_rate_limit(lock) && claim.admitted ? `The rate limit ${name} will no longer count this call.` : claim.admitted
      ? `It holds ${kind}:${name}. A run, lead or each first stops its commands. Any other holder learns of this ` +
        "when it renews its lease. Until then it may still act, and is refused only by cells and by other resources " +
        "that check fencing tokens."
      : `It waits for ${kind}:${name}. It will join the queue again, at the end.`,
    "Evict",
    () => request("evict", { kind, name, token: claim.token }),
  );
  if (done) notify(`evicted ${claim.owner} from ${kind}:${name}`);
}

export async function hand_over(election) {
  const { name } = election;
  let next = "";
  const done = await confirm(
    `Hand over election:${name}?`,
    "The present leader stops its work, and only then the next candidate leads. This takes as long as the leader needs to stop, " +
      "and at most a minute. A leader that takes no such requests goes on.",
    "Hand over",
    async () => { next = (await request("handover", { name })).owner; },
  );
  if (done) notify(`${next} leads election:${name}`);
}

export async function drain(store, node) {
  let epoch = 0;
  const act = async () => {
    const reply = await request("drain", { store, node, epoch });
    if (epoch) return;
    epoch = reply.epoch; // the first request only returns a plan; a second click carries it out
    set_text(element("confirm-text"), `${reply.plan}. The store can be used meanwhile. The node stays in the list, without data.`);
    set_text(element("proceed"), "Drain");
    throw new Error(""); // keeps the dialog open
  };
  const done = await confirm(`Drain ${node}?`, `Its data of ${store} moves to the other nodes.`, "Show what would move", act);
  if (done) notify(`draining ${node}`);
}

// Ask for the access token until the server accepts it.
export async function ask_for_token() {
  const check = () => request("view", { page: "", addresses: [] });
  const text = "The console prints an address when it starts, and the access token follows #token= in it. " +
    "If the console was started with HOLDFAST_CONSOLE_TOKEN, enter that variable's value instead.";
  while (!(await confirm("This console needs its access token", text, "Continue", check)));
}
