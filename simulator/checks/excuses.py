"""Decides which violations a fault excuses.

Every check runs in every run. A violation passes only if `EXCUSES` lists an assumption for its check, and a fault broke
that assumption for the violation's name at the violation's time.

An excuse that no seed needs is deleted. A fault records a *breach* of these assumptions:

- Clocks keep time; the engine's is not set back. Broken by: a clock that stops, leaps or steps back. Until: one TTL
  after the clock is right again, and on a document store, after the clients have next read the store's clock.
- The engine keeps its claims; there is one primary; each node keeps its disk; the machine stays up. Broken by: a
  restart without data, a failover, a rollback, a wiped node, a reboot. Until: one TTL after the fault.
- No holder or waiter is evicted. Broken by: the operator. Until: one TTL after the eviction.
- Nobody is killed or paused; the network delivers; the engine answers; no message is slow. Broken by: these faults; a
  message that takes 25 times the least delay, or an eighth of a TTL. Until: one TTL, ``patience_s`` and 3 s after the
  fault.
- A lease outlasts a few slow messages or lost races. Broken by: a slow message, a lost compare-and-swap, or a
  quorum's round that times out, if the TTL is below 300 times the least delay (1,000 on several servers). Until: as in
  the previous item; one TTL after a lost race or a timeout.

No breach excuses a token that comes twice, a write past a fence, an orphan or a lack of progress. The bounds of
``agreement``, ``grants``, barriers and worker ids count from the last breach. A delay and a step back of the engine's
clock also cover the names of the last two TTLs, since a step back revives a claim that Redis still stores. It also
covers the names of older claims that it has revived. On SQLite, a pause within a transaction counts for all hosts, and
a deleted file counts again when a client notices it.

The following belong to the promises themselves, so the checks accept them without a fault. The reason is in brackets.

- ``tokens``: any token of the old lock of ``Both``, and of attached leases (the first is recorded late; the others
  share a token by design).
- ``tokens``, ``fairness``: a holder under another caller's claim counts as having asked when that claim was sent (the
  engine orders claims, and not callers).
- ``token order``: a holder that begins under a shared claim after its eviction (it has not asked the engine;
  ``cohorts`` bounds for how long).
- ``fairness``: any order outside ``lock``, ``long-holds``, ``semaphore``, ``rwlock``, ``crowd``, ``contention``,
  ``election`` and ``cells`` (the others have no order, or the API does not say when a claim was queued).
- ``fault_free``: a loss with ``on_unsure="stop"`` or ``max_hold_s`` (those options ask for an early end).
- a released claim is gone: a release that a crash of PostgreSQL undid (the server has lost that write).
- an evicted waiter never acquires: a waiter whose rival ahead has another token after the eviction (that rival expired
  and entered again, so the waiter may have been admitted in between); a waiter that had held the lock before a crash of
  PostgreSQL undid its admission (it acquired before the eviction, and not after); on a quorum, a waiter that acquires
  after a wipe has left a majority without its tombstone (to those nodes it is a new claim, and it may queue again).
- ``order within``: that an evicted waiter is served after those who called before it queued again (it lost its place).
- a leader does not become a candidate again: a candidate that entered during the look (a claim that expired before its
  client learned of the admission enters anew, with the same id); a look during which its host reached another primary
  (a failover loses the old primary's last writes).
- ``looks``: an earlier leader, if one answer came from a deposed primary and the other from a successor; any answer
  during which a failover began or ended for its host (each primary elects its own leaders; either may have answered).
- hand-overs: a third leader in between, while another hand-over is under way (a named successor may be replaced).
- ``once-per``: ``Misuse`` on a host whose clock is two hours behind another's (a record from the future is refused on
  purpose).
- barriers, latches: a count that includes a party that was killed or got an error (such a party cannot tell).
- held and waiting time: an error of 0.1 s, the time of a signal, 2 %, and on a store without an exact clock the
  difference of the hosts' clocks (PostgreSQL does not note a shorter wait; dates then come from the hosts).
- ``lost-leaders``: that the step of work during which a leadership is lost ends; that an expired claim is not removed
  (a paused host may resume its work before its renewer; the engine drops such a claim).
- ``store-edits``: the value from before a client's restart, if a later write got a lower stamp because the new client's
  clock had not reached the value's stamp, while one of the key's nodes lacked the value (a cache may lose a write that
  follows another within the difference of the clients' clocks). The stamp must be a time that an earlier client has
  seen, and the machines' clocks must explain the difference.
- ``store-edits``: the value on a node whose next write a cut has dropped, if the writer ended before a probe of its own
  got through, and no marker or hint showed the gap (only the routine repair finds it).
- ``suspicions``: on a document store, a dead member that counts as alive until its lease has ended, if the store has no
  exact clock (polls date its renewals, so they seem irregular).
- ``mistakes``: a second member once the first is lost; a second run after ``keep_s`` (what they clash with is gone).
- worker ids: a skipped number, while a disturbed call was under way (that may have had it, and lost it in its rest).
- worker ids: on a quorum, a skipped number for which two or more tries each got a minority during the call (a try
  without waiting is not repeated after a split vote).
- even shares: uneven ones while a partition is declined (that overrides the balance).
- the API's promises: ``Misuse`` after a close, and after a failed second acquire in a block (the API says so).
- ``agreement``: a claim that its client gave up, for a fifth of the longest TTL; a detached one until it expires (a
  client ends a lease earlier than the engine does).
- ``agreement``: an eviction's request until it expires, after a failover that its client has not heard of (only a
  reply of the new primary makes a client repeat a lost release, and the simulated PostgreSQL shows no new primary;
  other claims expire within the check's bound).
- ``connections``: one more while a client with ``listen_url`` sends its test notification (that waits for no other
  call, since it may work for a signal handler that has interrupted one).
- ``evictions``: the removal by force of a claim that is gone, if a pause took the evictor's last 0.2 s (its timeout
  ended before it could see that the holder had left).
- ``agreement``: the marks ``loss`` and ``loss-ended`` (they tell later clients of a pause, so they outlive their own).
- ``agreement``: after a step back, such a claim while no live client waits in its queue (a lease that the step made
  longer is cut when it is next touched).
- ``agreement``: on PostgreSQL, a fault that lasts two pings beyond the last lost message (only its ping tells a
  listener that it is cut off).
- ``agreement``: on a quorum, news that is late by the pause between polls, at most 0.4 TTL (a waiter that is not woken
  finds a free lock by polling).
- ``agreement``: on SQLite, news that is late by 0.5 ms for each claim (a burst can overflow the socket for signals many
  times a second).
- ``agreement``: on a document store, news that is late by the pause between polls and 0.3 s for drift, and on a slow
  one by two writes of each task (clients poll, and each of the others may get its write in first).
- ``agreement``: on a document store, a partition's claim as long as that of its member (one write renews both).
- ``agreement``: on a store without an exact clock, an expired claim until a waiter has watched it for a TTL (its age is
  known only roughly, or not at all).
- ``agreement``: on a document store with inboxes, a signal that a fault has cost, until the second bound (its waiter
  learns of its turn at its next renewal or poll: within 0.4 TTL, and 12.5 s).
- ``leftovers``, ``newcomer``: a queue with claims on a store without a clock; 30 s and the slowest reading of the
  clock, with its client's pauses (only a client that watches such a claim can tell that it is dead).
- SQLite's dead processes: a blocked waiter during a fault that stops it or blocks the file, and for half a TTL after
  lost signals (the waiter cannot check then).

Some faults are never drawn, because no guarantee covers them: a clock that is set back on a server or an SQLite machine
that also loses data, whose tokens then fall; on PostgreSQL, more than one step back of an hour in an idle run, for the
same reason; on a quorum, a wipe that leaves no majority of intact founding nodes; and with ``ends_with_connection``, a
broken connection in a tame run. In a run of ``store-days`` with wrong clocks, no value has a lifetime, since clocks
decide when that ends. The cells of a server that loses its locks are kept: they stand for data in another database.
Only the rollbacks of ``services`` take writes from cells.

Nor is a load drawn that the engine cannot carry: ``rush`` or ``batches`` on a slow document store; and on any document
store, so few parallel requests that renewing one member's partitions takes over a third of their TTL.

The checks also allow for the following:

- A paused holder cannot end its lease at ``max_hold_s`` or the end of ``extend()``. An evicted waiter's time counts
  anew.
- An evicted holder has one TTL to notice, on its own clock. It gets as much longer as that clock falls behind.
- A holder counts ``max_hold_s`` on its own clock. While that clock is slow or stands still, the lease lasts longer in
  true time.
- Steps back of one clock add up. A record of ``once`` outlasts them, goes with its eviction, and may return with a
  failover.
- A message is slow from an eighth of a TTL, since a renewal has a quarter for two. A slow document store gets a network
  that fits its clients' patience likewise.
- A worker id's token is checked for its order only while leases exclude each other, since the history does not say when
  it was asked for. A disturbed call may have had an id that it never returned.
- On a document store, any lost race on a group counts for all its partitions. They outlast their member's leaving by a
  TTL.
- Messages are quick while the final state is recorded.
- Another candidate may lead before the one that a hand-over names, if a fault may have cost that one its claim.
- On SQLite, a pause within a transaction holds up everyone. A client doubts admissions for a TTL from when it notices a
  deleted file.
- On a quorum, a round that times out may cost a very short lease. A node that missed the first use counts as wiped. A
  failed attempt answers only for its own grants.
- The check of a router's retry budget allows a free retry after a refused connection, since that try has loaded no
  server.
- ``told``: a program may learn of its lease's end 0.1 ms late, plus the time in which it stood still.

``deadlines``, ``pauses``, ``comes_back``, ``resumes`` and ``busy_is_true`` state their own allowances.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from holdfast.lab.checkers import Verdict, Violation
from holdfast.lab.history import Event

from .breaches import DELAYS, Assumption, Breaches, name_of

A = Assumption

KEPT = (A.ENGINE_CLOCK, A.CLAIMS_KEPT, A.ONE_PRIMARY)
"""What an engine needs to keep a claim for its whole TTL."""

EXCLUSION = (A.HOST_CLOCK, *KEPT)
"""What leases need to exclude each other."""

RECORDS = (*EXCLUSION, A.NO_EVICTION, A.NO_REBOOT)
"""What a claim needs to outlast its process as the record of a call."""

RENEWED = (*EXCLUSION, A.NO_EVICTION, A.RUNNING, A.CONNECTED, A.SERVED, A.ROOM)
"""What a holder needs to keep its lease."""

CALM = (*RECORDS, A.NO_STEP_BACK, *DELAYS)
"""What a promise about time needs."""


class Excuse(NamedTuple):
    """The assumptions on which a check rests."""

    assumptions: tuple[Assumption, ...]
    during: bool = False
    """Whether a breach counts at any time between the events that prove the violation, and not only at the last."""
    own_host: bool = False
    """Whether a fault of a host counts only if that host recorded the last of these events."""


EXCUSES: dict[str, Excuse] = {
    "admission": Excuse(EXCLUSION),
    "owners: two owners": Excuse(EXCLUSION),
    "token order": Excuse(EXCLUSION, during=True),  # either token may be the one from an old primary
    "fairness": Excuse(EXCLUSION, during=True),
    "order within: overtaken": Excuse(CALM, during=True),
    "order within: expired": Excuse((*CALM, A.ROOM), during=True),  # a caller whose claim has expired queues anew
    "register": Excuse((*EXCLUSION, A.NO_EVICTION)),
    "fault_free": Excuse(RENEWED, own_host=True),
    "deadlines": Excuse((A.HOST_CLOCK, A.ENGINE_CLOCK, A.ONE_PRIMARY, A.DISKS_KEPT), during=True),
    "zombies": Excuse((A.ONE_PRIMARY,)),
    # The holder's process ends the lease, by its own clock. If the process is paused, the lease expires.
    "max hold": Excuse((A.RUNNING, A.HOST_CLOCK), own_host=True),
    "rate": Excuse(RECORDS, during=True),
    "once: twice": Excuse((*EXCLUSION, A.NO_EVICTION), during=True),
    "once: not queued": Excuse((A.ONE_PRIMARY,), during=True),  # the new primary has not heard of the mark's removal
    "left": Excuse((A.NO_STEP_BACK,)),  # a record that the step made longer is cut when it is next touched
    "rounds: short": Excuse((A.ONE_PRIMARY,)),  # the old primary still lists a party that has left on the new one
    "counts: missed": Excuse(EXCLUSION, during=True),
    "hand-over: the same": Excuse(EXCLUSION, during=True),
    "hand-over: detour": Excuse((*RENEWED, A.ALIVE), during=True),  # the named one, or the request, must keep its claim
    "hand-over: stale": Excuse(EXCLUSION),
    "records: outdated": Excuse(EXCLUSION),
    "suspicions": Excuse((*RENEWED, A.NO_STEP_BACK, A.QUICK), during=True),
    "steadiness: dropped": Excuse(
        (A.HOST_CLOCK, A.ENGINE_CLOCK, A.ONE_PRIMARY, A.NO_EVICTION, A.ALIVE, A.RUNNING, A.CONNECTED, A.ROOM)
    ),
    "steadiness: undrained": Excuse(CALM),
    "routes: felt": Excuse((A.RUNNING, A.HOST_CLOCK), during=True),
    "newcomer": Excuse((A.HOST_CLOCK, A.ENGINE_CLOCK, A.NO_STEP_BACK)),
    # After a pause, a caller may time out and connect again before the thread of its first handshake has closed that.
    "connections: late handshake": Excuse((A.RUNNING,), own_host=True),
    # A call that the network has left unanswered keeps its connection until it is cancelled. The next does not wait.
    "connections: cancellation": Excuse((A.CONNECTED,), own_host=True),
    # Both at once: a handshake's own query has timed out, and is cancelled while the caller connects again.
    "connections: cancelled handshake": Excuse((A.RUNNING, A.CONNECTED), own_host=True),
    "patience": Excuse((A.HOST_CLOCK, *DELAYS), own_host=True),
    "promises: an extended lease lasts as long as was asked": Excuse((*RENEWED, A.QUICK), own_host=True),
    "promises: an overload is not taken for an outage": Excuse(CALM, during=True),
    "promises: a lease without progress ends": Excuse((A.RUNNING,), own_host=True),  # timed by the host's own clock
    "promises: a holder finds itself among the holders": Excuse(RENEWED, own_host=True),
    # A waiter whose claim has expired queues anew, and the engine times only its new claim.
    "promises: held and waiting time are apart": Excuse((*CALM, A.PLACES_KEPT, A.ROOM), during=True),
    "promises: a key whose result could not be stored does not run again": Excuse(RECORDS, during=True),
    "promises: a member that clashes with a live one is refused": Excuse(RECORDS),
}
"""The excuses, by the name of a check, or by that and one kind of its violations."""


class Excused(NamedTuple):
    """A violation that passed, because ``assumption`` was broken for ``name`` from ``since`` until ``until``."""

    check: str
    """The key in `EXCUSES`."""
    name: str
    assumption: Assumption
    since: float
    until: float


def keys_by_id(events: Iterable[Event]) -> dict[str, str]:
    """Return the key of each call and acquisition, since the event that ends a call has only its id."""
    return {event["id"]: event["key"] for event in events if "id" in event and "key" in event}


def name_in(events: Sequence[Event], keys: Mapping[str, str]) -> str:
    """Return the name that the last of these events concerns. Without any key, it is that of their host."""
    for event in reversed(events):
        if key := event.get("key") or keys.get(event.get("id", "")):
            return name_of(key)
    return str(events[-1].get("who", "")) if events else ""


def stretch_of(events: Sequence[Event]) -> tuple[float, float]:
    """Return the time that these events span. An event with ``since`` reports on the time from then on."""
    times: list[float] = [event[field] for event in events for field in ("since", "at") if field in event]
    return min(times), max(times)


def excuse(check: str, events: Sequence[Event], name: str, breaches: Breaches) -> Excused | None:
    """Return why the violation of ``check`` that ``events`` prove may pass, or None."""
    rule = EXCUSES.get(check)
    if rule is None or not events:
        return None
    since, until = stretch_of(events)
    host = events[-1].get("who", "") if rule.own_host else ""
    breach = breaches.covering(rule.assumptions, name, until, since=since if rule.during else until, host=host)
    return None if breach is None else Excused(check, name, breach.assumption, breach.since, breach.until)


def apply(verdicts: Iterable[Verdict], events: Sequence[Event], breaches: Breaches) -> list[Excused]:
    """Remove the excused violations from the verdicts, and return the excuses."""
    found: list[Excused] = []
    for verdict in (verdict for verdict in verdicts if verdict.violations):
        keys, standing = keys_by_id(events), list[Violation]()
        for violation in verdict.violations:
            check = verdict.name if verdict.name in EXCUSES else f"{verdict.name}: {violation.kind}"
            if excused := excuse(check, violation.events, name_in(violation.events, keys), breaches):
                found.append(excused)
                verdict.counts[violation.kind] -= 1
            else:
                standing.append(violation)
        verdict.violations, verdict.counts = standing, +verdict.counts
    return found
