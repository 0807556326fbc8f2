// The entry point of the web console's page. It passes updates from the server to the modules that display them, and
// shows the connection status and the totals at the top.

import * as actions from "./actions.js";
import * as charts from "./charts.js";
import { ask_for_token, changes } from "./changes.js";
import { element, create, set_text } from "./dom.js";
import * as fleet from "./fleet.js";
import * as locks from "./locks.js";
import * as partitions from "./partitions.js";
import { follow } from "./updates.js";
import * as stores from "./stores.js";
import { clock, set_clock, now, number, span } from "./format.js";

const LATE_MS = 3000; // data is old this long after it was read

let engine = null, has_locks = false;
let has_fleet = false; // whether this connection has brought an answer of the engine
let listed_at = null; // when the last complete listing of names began
let held_back_until = 0;
let silent = "connecting"; // why no updates are arriving, or "" if they are
let last_round = null; // the outcome of the latest round of polls that this connection has brought
let is_late = false; // whether the next read is overdue, as when the console is paused or a request hangs
let late_timer;

// The parts of the recovery delay's banner. Screen readers would announce the time left every second.
const delay_end = create("span"), delay_left = create("time", { ariaHidden: "true" }), delay_reason = create("span");
element("pause").append(delay_end, delay_left, delay_reason);

// The console sends an empty list of locks also before its first answer from the engine.
const has_data = () => has_locks && has_fleet;

// The handler for each type of server-sent event.
const handlers = {
  hello(data) {
    has_locks = has_fleet = false;
    note_round(null);
    set_text(element("engine"), data.engine);
    document.title = `${data.engine} · holdfast`;
    changes.allowed = data.changes;
    locks.set_kinds(data.kinds);
    locks.send_view_again();
  },
  engine(data) {
    engine = data;
    set_clock(data.at);
    state();
  },
  fleet(data) {
    has_fleet = true;
    fleet.update(data);
    partitions.update(data);
    locks.set_more_records(data.has_more_marks);
    locks.set_delay(Boolean(data.pause), data.past_delays);
    show_recovery_delay(data.pause);
    state();
    figures();
  },
  places(data) {
    partitions.update_places(data);
    figures();
  },
  locks(data) {
    locks.update(data);
    figures();
  },
  listed(data) {
    listed_at = data.at;
    tick();
  },
  polled: note_round,
  actions: actions.update,
  stores: stores.update,
  times: charts.update,
  events: fleet.update_events,
  // This event has all locks, chart samples and recent events. They replace those that the page has collected.
  whole(data) {
    locks.update(data.locks, true);
    charts.update(data.times, true);
    fleet.update_events(data.events, true);
    has_locks = true;
    state();
    figures();
  },
};

// `why` says why no updates are arriving, and is "" if they are.
function note_connection(why) {
  if (why === silent) return;
  silent = why;
  if (silent) actions.lose_track();
  state();
}

function note_round(round) {
  last_round = round;
  const left_ms = LATE_MS - 1000 * (round?.age_s ?? 0);
  is_late = left_ms <= 0;
  clearTimeout(late_timer);
  late_timer = setTimeout(() => { is_late = true; state(); }, left_ms);
  state();
}

// Return why the displayed data is old, or "" if it is not.
function why_old() {
  if (silent) return silent;
  if (engine?.out_since) return "the engine does not answer";
  if (last_round?.trouble) return "the locks cannot be read";
  return is_late && has_data() ? "updates are late" : "";
}

// Show whether the page is up to date, or why it is not. Screen readers announce this text. They do not announce the
// time beside it, which changes every second.
function state() {
  const out = why_old();
  const is_read = has_data() && last_round;
  set_text(element("status"), out || (is_read ? "live" : "reading"));
  document.body.classList.toggle("old", Boolean(out));
  document.body.classList.toggle("blank", !has_data());
  locks.set_outage(out || (is_read ? "" : "the console is reading the engine"));
  if (has_data()) locks.set_complete();
  tick();
}

// Say why free locks are held back. `delay` is null if they are not.
function show_recovery_delay(delay) {
  // Each poll computes the end anew. Screen readers would announce the text whenever that flips to another second.
  if (delay && Math.abs(delay.until - held_back_until) > 1) held_back_until = delay.until;
  set_text(delay_end, delay ? `Locks are held back until ${clock(held_back_until)} at the latest` : "");
  set_text(delay_reason, delay ? `, because ${delay.why}. If you know that no forgotten holder is at work, end the wait: holdfast evict --pause` : "");
  element("pause").hidden = !delay;
}

// Update the text beside the status: when the data was read and, during an outage, its duration and cause.
// Update the age of the list and the rest of the recovery delay too.
function tick() {
  const since = engine?.out_since;
  const seen = fleet.seen();
  const as_of = seen ? `as of ${clock(seen)}` : "";
  const outage = since && [`for ${span(now() - since)}`, as_of].filter(Boolean).join("; ") + `: ${engine.trouble}`;
  set_text(element("status-time"), engine ? outage || last_round?.trouble || as_of : "");
  set_text(delay_left, ` (${span(held_back_until - now())} left)`);
  set_text(element("listed"), engine && listed_at ? `(the list is ${span(now() - listed_at)} old)` : "");
}

// Update the totals at the top of the page.
function figures() {
  const { held, waiting, longest, unseen } = locks.total(), members = fleet.members();
  const { all, unowned, moving } = partitions.total();
  const values = [
    ["held", number(held), unseen ? `${number(unseen)} not read yet` : ""],
    ["waiting", number(waiting), waiting ? `longest ${span(longest)}` : ""],
    ["members", number(members.all), members.suspect ? `${number(members.suspect)} suspect` : "", members.suspect],
    ["partitions", number(all), unowned ? `${number(unowned)} without an owner` : moving ? `${number(moving)} moving` : "", unowned],
  ];
  const list = element("figures");
  values.forEach(([name, value, more = "", warn = false], place) => {
    if (!list.children[place]) list.append(create("div", {}, create("dt", { textContent: name }), create("dd"), create("dd")));
    const [, much, rest] = list.children[place].children;
    set_text(much, has_data() ? value : "–");
    set_text(rest, more);
    rest.className = warn ? "warn" : "soft";
  });
}

// Any text may be cut, so a tooltip has all of it.
document.addEventListener("pointerover", ({ target }) => {
  const cell = target.closest(".name span, td, summary span, #events span");
  if (cell) cell.title = cell.textContent;
});

setInterval(() => {
  if (document.hidden) return;
  tick();
  locks.draw();
  fleet.draw();
  partitions.draw();
  figures();
}, 1000);
figures();
follow(handlers, note_connection, ask_for_token);
