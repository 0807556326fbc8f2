// The actions that change something: evicting a lock's holder or waiter, handing over leadership, and draining a
// store's node. Each needs the user's confirmation and the console's access token.

import { end_of, running, UNKNOWN_OUTCOME } from "./actions.js";
import { confirm, is_asking, is_refusal, request } from "./confirm.js";
import { is_rate_limit, kind_of, name_of } from "./format.js";
import { Notice } from "./notices.js";

export const changes = { allowed: false };

// Ask the user to confirm a change, and then have the console start it by posting `body` to `path`. If the change with
// this `key` is under way already, show that instead. The keys are those of app.py.
function confirm_change({ path, body, ...question }) {
  const { key, title } = question;
  const act = async () => {
    try {
      const { id } = await request(path, body);
      await end_of(id);
    } catch (wrong) {
      if (!is_refusal(wrong)) wrong.message += `. ${UNKNOWN_OUTCOME}`;
      if (!is_asking(key)) new Notice(`${title} ${wrong.message}`).warn(); // or else the dialog shows the error
      throw wrong;
    }
  };
  const earlier = running(key);
  return confirm({ ...question, act, under_way: earlier && end_of(earlier.id) });
}

function effect_of_eviction(lock, claim) {
  const kind = kind_of(lock), name = name_of(lock);
  if (kind === "once") return `This deletes the record ${kind}:${name}, so its work may run again.`;
  if (claim.waits) return `It waits for ${kind}:${name}. It will join the queue again, at the end.`;
  if (is_rate_limit(lock)) return `The rate limit ${name} will no longer count this call.`;
  return `It holds ${kind}:${name}. A run, lead or each first gets up to 20 s to stop its commands. Any other holder learns of this ` +
    "when it renews its lease. Until then it may still act, and is refused only by cells and by other resources " +
    "that check fencing tokens.";
}

export function evict(lock, claim) {
  const kind = kind_of(lock), name = name_of(lock), { owner, token, id, admitted } = claim;
  confirm_change({
    key: `evict ${kind}:${name} ${token}`,
    title: `Evict ${owner}?`,
    text: effect_of_eviction(lock, claim),
    verb: "Evict",
    path: "evict",
    body: { kind, name, token, id, admitted },
  });
}

export function hand_over({ name, leader }) {
  confirm_change({
    key: `hand over ${name}`,
    title: `Hand over election:${name}?`,
    text: `${leader.owner} stops its work, and only then the next candidate leads. This takes as long as the leader needs to stop. ` +
      "The console waits for at most a minute. A leader that takes no such requests goes on.",
    verb: "Hand over",
    path: "handover",
    body: { name, leader_id: leader.id },
  });
}

export const is_draining = (store) => Boolean(running(`drain ${store}`));

export async function drain(store, node) {
  const title = `Drain ${node}?`;
  const planned = await confirm({
    title,
    text: `Its data of ${store} moves to the other nodes.`,
    verb: "Show what would move",
    act: () => request("drain", { store, node, epoch: 0 }),
  });
  if (!planned) return;
  confirm_change({
    key: `drain ${store}`,
    title,
    text: `${planned.plan}. The store can be used meanwhile. The node stays in the list, without data.`,
    verb: "Drain",
    path: "drain",
    body: { store, node, epoch: planned.epoch },
  });
}

// Ask for the access token until the server accepts it.
export async function ask_for_token() {
  const question = {
    title: "This console needs its access token",
    text: "The console prints an address when it starts, and the access token follows #token= in it. " +
      "If the console was started with HOLDFAST_CONSOLE_TOKEN, enter that variable's value instead.",
    verb: "Continue",
    is_required: true,
    act: () => request("view", { page: "", addresses: [] }).then(() => true),
  };
  while (!(await confirm(question)));
}
