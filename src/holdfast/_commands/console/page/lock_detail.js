// The content of the dialog that shows one lock's holders and waiters.

import { element, set_rows, set_text } from "./dom.js";
import { changes } from "./changes.js";
import { delay, record, since_text, taken, usage } from "./claims.js";
import { count, is_rate_limit, kind_of, name_of, now, number, span } from "./format.js";

const MOST_ROWS = 200;
const NEVER_EXPIRES_S = 100 * 365 * 86400; // as in model.py
const UNBOUNDED = 1 << 30; // as in model.py: the capacity of a read-write lock, and the weight of its writer

const is_writer = (claim) => claim.weight >= UNBOUNDED;

// Return how much of a lock is taken, such as "2 readers".
function describe_holders(one) {
  if (is_rate_limit(one)) return `A rate limit: ${usage(one)}`;
  if (one.kind === "barrier") return `A barrier for ${count(one.capacity, "party", "parties")}`;
  if (one.kind === "rwlock") return count(one.holders, one.first && is_writer(one.first) ? "writer" : "reader");
  const holders = count(one.holders, "holder");
  if (one.kind === "semaphore") return `${holders} with ${number(taken(one))} of ${count(one.capacity, "permit")}`;
  return one.limit ? `${holders}, limit ${number(one.limit)}` : holders;
}

// Return what a claim holds or waits for, such as "holds 3 permits".
function describe_claim(one, claim) {
  if (record(one)) return record(one);
  if (is_rate_limit(one)) return claim.waits ? "waits" : "counts";
  if (one.kind === "rwlock") {
    const verb = is_writer(claim) ? "write" : "read";
    return claim.waits ? `waits to ${verb}` : delay.is_on ? `admitted to ${verb}` : `${verb}s`;
  }
  if (one.kind !== "semaphore") return claim.waits ? "waits" : delay.is_on ? "admitted" : "holds";
  return `${claim.waits ? "waits for" : delay.is_on ? "admitted with" : "holds"} ${count(claim.weight, "permit")}`;
}

// Return the sentence above the table.
function summarize(one) {
  if (!one.at && !one.gone) return "Not read yet.";
  if (!one.claims.length) return "Nobody holds or waits for it now.";
  return record(one) ? "A record of once. Nobody holds it." : `${describe_holders(one)}; ${number(one.waiting)} waiting`;
}

// Return the holders and waiters that the table has room for. Each side gets half of the rows if it needs them.
function shown_claims({ claims }) {
  const all_waiters = claims.filter((claim) => claim.waits);
  const holders = claims.filter((claim) => !claim.waits).slice(0, Math.max(MOST_ROWS / 2, MOST_ROWS - all_waiters.length));
  return { holders, waiters: all_waiters.slice(0, MOST_ROWS - holders.length) };
}

// Return the sentences on what the table leaves out.
function describe_omissions(one, holders, waiters) {
  const cut = [];
  if (holders.length < one.holders) cut.push(count(holders.length, is_rate_limit(one) ? "call" : "holder"));
  if (waiters.length < one.waiting) cut.push(count(waiters.length, "waiter"));
  const sentences = cut.length ? [`Only the first ${cut.join(" and ")} are shown.`] : [];
  if (!record(one)) sentences.push("Callers that wait inside a client are not counted.");
  return sentences.join(" ");
}

function end_text(one, claim) {
  if (!claim.end_is_known) return "unknown";
  if (one.kind === "redis-py" && claim.remaining_s >= NEVER_EXPIRES_S) return "never";
  return span(claim.remaining_s - (now() - one.at));
}

// Fill the dialog. `outage` says why the page is out of date, or is "" if it is live.
export function show_detail(one, outage) {
  const plain = one.kind === "redis-py"; // Its holder may have stored no time and no token.
  const { holders, waiters } = shown_claims(one);
  set_text(element("detail-title"), `${kind_of(one)}:${name_of(one)}`);
  // The dialog may cover the status at the top of the page.
  set_text(element("detail-text"), outage ? `Out of date: ${outage}.` : summarize(one));
  element("detail-text").className = outage ? "warn" : "soft";
  set_text(element("detail-omissions"), describe_omissions(one, holders, waiters));
  set_rows(element("detail").querySelector("tbody"), [...holders, ...waiters], (claim) => [
    claim.owner,
    describe_claim(one, claim),
    { text: plain && !claim.token ? "unknown" : since_text(one, claim), kind: "number" },
    { text: end_text(one, claim), kind: "number" },
    { text: String(claim.token), kind: "number" },
    changes.allowed ? { text: "Evict…", button: `Evict ${claim.owner}` } : "",
  ], (claim) => `${claim.token} ${claim.owner}`);
}
