// What the list of locks and their dialog both say about a lock and its claims.

import { count, now, number, span } from "./format.js";

// `is_on` is true in a recovery delay. Only its own process then knows whether an admitted claim holds its lock.
// `past` has the delays that the console has seen end, each as [after, until].
export const delay = { is_on: false, past: [] };

// Return "done", "begun" or "queued" for a record of `once`, which nobody holds, and "" for a lock.
export const record = (one) => (one.kind === "once" ? one.name.split(":")[0] : "");
export const taken = (one) => one.claims.reduce((sum, claim) => sum + (claim.admitted ? claim.weight : 0), 0);
export const usage = (limit) => `${number(taken(limit))} of ${count(limit.capacity, "call")} used`;

// If a holder was admitted during a past recovery delay, return the end of that delay. It had its lock by then.
function held_back_until(one, claim) {
  if (claim.waits || claim.held_is_bound || record(one)) return undefined;
  const admitted_at = one.at - claim.held_s;
  return delay.past.find(([after, until]) => after < admitted_at && admitted_at < until)?.[1];
}

// Return how long a holder has held the lock, or a waiter has waited.
export const since = (one, claim) => now() - (held_back_until(one, claim) ?? one.at - (claim.waits ? claim.age_s : claim.held_s));

// Format that time. On some engines, a holder's time may include its wait.
export function since_text(one, claim) {
  const time = span(since(one, claim));
  if (claim.waits || record(one)) return time;
  if (delay.is_on) return "unknown";
  if (claim.held_is_bound) return `≤ ${time}`;
  return held_back_until(one, claim) ? `≥ ${time}` : time;
}
