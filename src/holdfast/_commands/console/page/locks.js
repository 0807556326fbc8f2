// The list of locks. It may be very long, so only the rows in or near the visible area exist in the DOM.

import { element, create, set_text } from "./dom.js";
import { post, page } from "./updates.js";
import { evict } from "./changes.js";
import { delay, record, since, since_text, usage } from "./claims.js";
import { is_rate_limit, kind_of, name_of, number, span } from "./format.js";
import { show_detail } from "./lock_detail.js";

const SPARE = 6; // how many extra rows are rendered above and below the visible area
const SHORT = 30; // a list of up to this many rows is rendered whole, so its rows may be as high as their names need
const list = element("list"), body = list.querySelector("tbody"), empty = list.querySelector(".empty");
// These two empty rows take up the height of all rows that are not rendered.
const above = create("tr"), below = create("tr");
above.ariaHidden = below.ariaHidden = "true";
above.append(create("td", { colSpan: 5 }));
below.append(create("td", { colSpan: 5 }));
const drawn = new Map(); // the rendered rows, by their index in `shown`

const known = new Map(); // all locks by address
let order = []; // all locks, sorted
let shown = []; // the locks that match the filter, sorted
let sort = { by: "waiting", down: true };
let stale = false, drawing = false, complete = false;
let more_records = false; // whether the engine has records of `once` that the console does not read
let kinds = []; // the kinds of locks that the server can look up by name
let open = null; // the lock whose details dialog is open
let outage = ""; // why the page is out of date, or "" if it is live

export const set_complete = () => { if (!complete) { complete = stale = true; draw(); } };
export const set_delay = (is_on, past) => { Object.assign(delay, { is_on, past }); draw(); };
export const set_more_records = (value) => { if (value !== more_records) { more_records = value; stale = true; draw(); } };
export const set_kinds = (value) => { kinds = value; };
export const set_outage = (value) => { if (value !== outage) { outage = value; draw(); } };
const address = (one) => `${one.kind}:${one.name}`;
// Return the latest state of a lock. One that was free in between is a new object in `known`.
const current = (one) => known.get(address(one)) ?? one;
// Return the totals for the top of the page. `unseen` counts the locks whose state the server has not read yet.
export const total = () => {
  let held = 0, waiting = 0, longest = 0, unseen = 0;
  for (const one of known.values()) {
    unseen += !one.at;
    if (is_rate_limit(one)) continue;
    held += one.holders > 0 && !record(one);
    waiting += one.waiting;
    if (one.waiting) longest = Math.max(longest, wait(one));
  }
  return { held, waiting, longest, unseen };
};

// Apply an update from the server: `locks` are new or changed, and `gone` has the addresses of those to remove. If
// `whole` is true, `locks` is the complete list.
export function update({ locks, gone }, whole) {
  if (whole) {
    const here = new Set(locks.map(address));
    gone = [...known.keys()].filter((one) => !here.has(one));
  }
  const wanted = new Set(searched());
  for (const one of locks) {
    const before = known.get(address(one));
    const next = before ? Object.assign(before, one) : one;
    const owners = next.claims.map((claim) => claim.owner);
    next.first = next.claims.find((claim) => !claim.waits);
    next.next = next.claims.find((claim) => claim.waits);
    next.text = `${address(next)} ${owners.join(" ")}`.toLowerCase();
    next.gone = false;
    if (!before) known.set(address(one), next);
    if (!before && wanted.has(address(one))) sort_all.last = null; // show it without waiting for the next sort
    stale ||= !before;
  }
  for (const one of gone) {
    const before = known.get(one);
    if (before) Object.assign(before, { gone: true, holders: 0, waiting: 0, claims: [], first: undefined, next: undefined });
    known.delete(one);
    stale ||= Boolean(before);
  }
  if (locks.length) stale = true;
  draw();
}

const held = (one) => (one.first ? since(one, one.first) : -1);
const wait = (one) => (one.next ? since(one, one.next) : -1);
const KEYS = {
  name: name_of,
  owner: (one) => (one.first && !record(one) ? one.first.owner : "\uffff"),
  age: held,
  waiting: (one) => one.waiting,
  wait,
};

function sort_all() {
  stale = false;
  const key = KEYS[sort.by], way = sort.down ? -1 : 1;
  const tie = (one) => `${record(one) ? 1 : 0}${one.name}`; // the records follow the locks
  order = [...known.values()].map((one) => [key(one), tie(one), one]).sort(([a, one], [b, other]) =>
    a < b ? -way : a > b ? way : one < other ? -1 : one > other ? 1 : 0).map(([, , one]) => one);
  apply_filter();
}

// Bring the list up to date without moving a row. Free locks keep their rows, and new locks come last.
function update_in_place() {
  order = [...new Set([...order.map(current), ...known.values()])];
  apply_filter();
}

function apply_filter() {
  const words = element("filter").value.toLowerCase().split(/\s+/).filter(Boolean);
  const only_waiting = element("only-waiting").checked;
  shown = words.length || only_waiting
    ? order.filter((one) => (!only_waiting || one.waiting) && words.every((word) => one.text.includes(word)))
    : order;
  const counted = shown.length === order.length ? number(order.length) : `${number(shown.length)} of ${number(order.length)}`;
  const text = more_records ? `${counted}, and more records of once` : counted;
  clearTimeout(apply_filter.timer);
  // Update the count only after a pause in typing.
  apply_filter.timer = setTimeout(() => set_text(element("count"), complete || order.length ? text : ""), apply_filter.timer ? 300 : 0);
}

// The list is not re-sorted while the user may be about to click a row.
let pointed = -Infinity;
body.addEventListener("pointermove", () => { pointed = performance.now(); }, { passive: true });
const is_pointed_at = () => body.matches(":hover") && performance.now() - pointed < 3000;

export function draw() {
  if (drawing) return;
  drawing = true;
  requestAnimationFrame(() => {
    drawing = false;
    const row = document.activeElement.closest("#list tr"), focused = row?.item, place = row?.place;
    const is_by_keyboard = has_focus_ring();
    if (stale && performance.now() - (sort_all.last ?? -1e9) > 900) {
      sort_all.last = performance.now();
      if (is_pointed_at()) update_in_place();
      else sort_all();
    }
    paint();
    if (focused) focus_on(focused, is_by_keyboard && place_of(focused) !== place);
    if (open) detail();
  });
}

const has_focus_ring = () => document.activeElement.matches(":focus-visible");
const place_of = (one) => shown.findIndex(({ kind, name }) => name === one.name && kind === one.kind);
const row_height = () => parseFloat(getComputedStyle(list).getPropertyValue("--row")); // depends on the window's width

// Give the focus to a lock's row, which sorting may have changed. If that row is not rendered, the list gets the focus.
function focus_on(one, should_scroll) {
  const place = place_of(one);
  if (should_scroll && place >= 0 && !drawn.has(place)) {
    list.scrollTop = place * row_height();
    paint();
  }
  const button = drawn.get(place)?.querySelector("button");
  (button ?? list).focus({ preventScroll: true });
  if (should_scroll) button?.scrollIntoView({ block: "nearest" });
}

function paint() {
  const height = row_height();
  const is_long = list.classList.toggle("long", shown.length > SHORT);
  const first = is_long ? Math.max(0, Math.floor(list.scrollTop / height) - SPARE) : 0;
  const last = Math.min(shown.length, is_long ? Math.ceil((list.scrollTop + list.clientHeight) / height) + SPARE : SHORT);
  const some = shown.slice(first, last);
  if (!above.isConnected) body.append(above, below);
  const free = [];
  for (const [place, row] of drawn) {
    if (place < first || place >= last) { row.remove(); drawn.delete(place); free.push(row); }
  }
  // Insert only the missing rows. Moving an existing row would make it lose the focus.
  for (let place = last - 1, next = below; place >= first; place--) {
    const row = drawn.get(place) ?? free.pop() ?? new_row();
    if (!drawn.has(place)) { drawn.set(place, row); next.before(row); }
    fill(row, current(shown[place]), place);
    next = row;
  }
  above.firstChild.style.height = `${first * height}px`;
  below.firstChild.style.height = `${(shown.length - last) * height}px`;
  above.hidden = first === 0;
  below.hidden = last === shown.length;
  show_ends();
  list.querySelector("table").ariaRowCount = String(shown.length + 1);
  empty.hidden = shown.length > 0 || !complete;
  const unseen = !shown.length && order.some((one) => !one.at);
  const nothing = order.length ? "No lock matches." : "Nobody holds or waits for a lock.";
  set_text(empty, unseen ? "No lock matches so far. Not all holders are known yet." : nothing);
  empty.nextElementSibling.hidden = order.length > 0 || !complete;
  set_view([...new Set([...(open ? [address(open)] : []), ...searched(), ...some.map(address)])]);
}

// Names often differ only at their end, as those of pods do. So one that does not fit its row is cut in the middle.
function show_ends() {
  const boxes = [...body.querySelectorAll(".text")];
  for (const box of boxes) delete box.dataset.end;
  // All boxes are measured before any is changed, so that the browser lays them out only once.
  const cut = boxes.filter((box) => box.scrollHeight > box.clientHeight + 3);
  for (const box of cut) box.dataset.end = box.querySelector("span").textContent;
}

// Return the addresses that the filter may mean. It may be the full name, or kind:name, of a lock that is not listed yet.
function searched() {
  const typed = element("filter").value;
  if (!typed) return [];
  // The name of a redis-py lock is a key outside holdfast's own, which an ACL may forbid. So that kind must be typed.
  const addresses = kinds.filter((kind) => kind !== "redis-py").map((kind) => `${kind}:${typed}`);
  addresses.push(`once:begun:${typed}`, `once:done:${typed}`); // the filter may be a key of `once`
  addresses.push(`semaphore:rate:${typed}`);
  return kinds.includes(typed.split(":")[0]) ? [typed, ...addresses] : addresses;
}

function new_row() {
  const name = create("th", { scope: "row", className: "name" }, create("button", { type: "button", className: "text" }, create("small"), create("span")));
  const who = create("td", { className: "who" }, create("div", { className: "text" }, create("span"), create("i")));
  return create("tr", {}, name, who, ...[1, 2, 3].map(() => create("td", { className: "number" })));
}

// Return who holds a lock, and the remark that follows an owner's name.
function held_by(one) {
  if (!one.first) return [one.gone ? "free now" : one.at ? "" : "…"];
  if (is_rate_limit(one)) return [usage(one)];
  if (record(one)) return [`nobody: ${record(one)}`];
  const more = one.holders > 1 ? ` and ${one.holders - 1} more` : "";
  const limit = one.limit ? `, limit ${number(one.limit)}` : "";
  return [one.first.owner, more + limit + (delay.is_on ? " (may be held back)" : "")];
}

function fill(row, one, place) {
  row.item = one;
  row.place = place;
  row.ariaRowIndex = String(place + 2);
  const [name, who, age, waiting, longest] = row.cells;
  set_text(name.firstChild.firstChild, kind_of(one));
  set_text(name.firstChild.lastChild, name_of(one));
  const [owner, remark] = held_by(one);
  set_text(who.firstChild.firstChild, owner);
  set_text(who.firstChild.lastChild, remark);
  set_text(age, one.first ? since_text(one, one.first) : "");
  set_text(waiting, one.waiting ? number(one.waiting) : "");
  set_text(longest, one.next ? span(wait(one)) : "");
  row.className = one.waiting ? "wanted" : one.gone || !one.at || record(one) ? "soft" : "";
}

// Tell the server which locks are visible. It polls those every second.
function set_view(addresses) {
  const view = JSON.stringify(addresses);
  if (view === set_view.last) return;
  clearTimeout(set_view.timer);
  set_view.timer = setTimeout(() => {
    set_view.last = view;
    post("view", { page, addresses }).catch(() => { set_view.last = null; });
  }, 120);
}
set_view.last = "[]";
export const send_view_again = () => { set_view.last = null; draw(); };

// -- the dialog that shows one lock's holders and waiters

function detail() {
  open = current(open);
  show_detail(open, outage);
}

element("detail").addEventListener("close", () => {
  if (element("detail").open) return; // it was opened again before this event arrived
  focus_on(open, has_focus_ring());
  open = null;
});
element("detail").addEventListener("click", ({ target }) => {
  if (target === element("detail")) element("detail").close(); // a click outside of the dialog
  if (!target.closest("td button")) return;
  const claim = target.closest("tr").item;
  evict({ ...open, kind: claim.kind ?? open.kind }, claim); // a waiter of shared:NAME may still be in the queue of lock:NAME
});

body.addEventListener("click", ({ target }) => {
  const row = target.closest("tr");
  if (!row?.item) return;
  open = row.item;
  detail();
  element("detail").showModal();
});
list.addEventListener("scroll", draw, { passive: true });
new ResizeObserver(draw).observe(list);
for (const id of ["filter", "only-waiting"]) {
  element(id).addEventListener("input", () => { list.scrollTop = 0; apply_filter(); draw(); });
}
list.querySelector("thead").addEventListener("click", ({ target }) => {
  const by = target.dataset?.sort;
  if (!by) return;
  sort = { by, down: sort.by === by ? !sort.down : !["name", "owner"].includes(by) };
  sort_all();
  marks();
  draw();
});
// Mark the header of the column that the list is sorted by.
function marks() {
  for (const button of list.querySelectorAll("[data-sort]")) {
    button.parentElement.ariaSort = button.dataset.sort === sort.by ? (sort.down ? "descending" : "ascending") : "none";
  }
}
marks();
document.addEventListener("keydown", (event) => {
  if (event.key === "/" && !event.target.closest("input, dialog")) { event.preventDefault(); element("filter").focus(); }
});
