// The actions that change something: evicting a lock's holder or waiter, handing over leadership, and draining a
// store's node. Each needs the user's confirmation and the console's access token.

import { confirm, is_asking, is_refusal, request } from "./confirm.js";
import { is_rate_limit, kind_of, name_of, number } from "./format.js";
import { Notice } from "./notices.js";

export const changes = { allowed: false };

const under_way = new Map(); // the promise of each change that has no outcome yet, by its key
const drains = new Map(); // the drain that this page follows, by the name of its store

// Ask the user to confirm a change, and then call `act(notice)`, which gives the notice its outcome or throws. `doing`
// describes the change meanwhile. If the change with this `key` is under way already, show that instead.
function confirm_change({ doing, act, ...question }) {
  const { key } = question;
  const carry_out = async () => {
    const notice = new Notice(doing);
    try {
      await act(notice);
    } catch (wrong) {
      if (!is_refusal(wrong)) wrong.message += ". The outcome is unknown: check the page before you try again.";
      if (is_asking(key)) notice.remove(); // the dialog shows the error
      else notice.warn(`${doing}: ${wrong.message}`);
      throw wrong;
    } finally {
      under_way.delete(key);
    }
  };
  const start = () => under_way.set(key, carry_out()).get(key);
  return confirm({ ...question, act: start, under_way: under_way.get(key) });
}

function effect_of_eviction(lock, claim) {
  const kind = kind_of(lock), name = name_of(lock);
  if (kind === "once") return `This deletes the record ${kind}:${name}, so its work may run again.`;
  if (!claim.admitted) return `It waits for ${kind}:${name}. It will join the queue again, at the end.`;
  if (is_rate_limit(lock)) return `The rate limit ${name} will no longer count this call.`;
  return `It holds ${kind}:${name}. A run, lead or each first gets up to 20 s to stop its commands. Any other holder learns of this ` +
    "when it renews its lease. Until then it may still act, and is refused only by cells and by other resources " +
    "that check fencing tokens.";
}

export function evict(lock, claim) {
  const kind = kind_of(lock), name = name_of(lock), { owner, token, admitted } = claim;
  const target = `${owner} from ${kind}:${name}`;
  confirm_change({
    key: `evict ${token} ${target}`,
    title: `Evict ${owner}?`,
    text: effect_of_eviction(lock, claim),
    verb: "Evict",
    doing: `evicting ${target}`,
    async act(notice) {
      const { was_forced } = await request("evict", { kind, name, token, admitted });
      if (was_forced) notice.warn(`evicted ${target} by force: its command did not stop in time, and may still run`);
      else notice.succeed(`evicted ${target}`);
    },
  });
}

export function hand_over({ name }) {
  confirm_change({
    key: `hand over ${name}`,
    title: `Hand over election:${name}?`,
    text: "The present leader stops its work, and only then the next candidate leads. This takes as long as the leader needs to stop. " +
      "The console waits for at most a minute. A leader that takes no such requests goes on.",
    verb: "Hand over",
    doing: `handing over election:${name}`,
    async act(notice) {
      const { owner } = await request("handover", { name });
      notice.succeed(`${owner} leads election:${name}`);
    },
  });
}

export async function drain(store, node) {
  const title = `Drain ${node}?`, target = `${node} of the store ${store}`;
  const planned = await confirm({
    title,
    text: `Its data of ${store} moves to the other nodes.`,
    verb: "Show what would move",
    act: () => request("drain", { store, node, epoch: 0 }),
  });
  if (!planned) return;
  confirm_change({
    key: `drain ${target}`,
    title,
    text: `${planned.plan}. The store can be used meanwhile. The node stays in the list, without data.`,
    verb: "Drain",
    doing: `draining ${target}`,
    async act(notice) {
      const { id } = await request("drain", { store, node, epoch: planned.epoch });
      drains.set(store, { id, target, notice, was_seen: false });
    },
  });
}

export const is_draining = (store) => drains.has(store.name) || Boolean(store.drain?.is_running);

// Update the notice of a store's drain from the store's status. A drain may take hours, so no request waits for its end.
export function follow_drain(store) {
  const followed = drains.get(store.name);
  if (!followed) return;
  const { id, target, notice } = followed;
  const is_reported = store.drain?.id === id;
  if (!is_reported && !followed.was_seen) return; // this status is older than the drain
  followed.was_seen = true;
  if (is_reported && store.drain.is_running) {
    const { progress } = store;
    if (progress) notice.show(`draining ${target}: ${number(progress.done)} of ${number(progress.of)} partitions moved`);
    return;
  }
  drains.delete(store.name);
  if (!is_reported) notice.warn(`draining ${target}: the console has lost track of it. The outcome is unknown: check the store.`);
  else if (store.drain.trouble) notice.warn(`draining ${target} failed: ${store.drain.trouble}`);
  else notice.succeed(`drained ${target}`);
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
