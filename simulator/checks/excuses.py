"""Decides which violations a fault excuses.

Every check runs in every run. A violation passes only if `EXCUSES` lists an assumption for its check, and a fault broke
that assumption for the violation's name at the violation's time.
"""

from __future__ import annotations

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
    "register": Excuse((*EXCLUSION, A.NO_EVICTION)),
    "fault_free": Excuse(RENEWED, own_host=True),
    "deadlines": Excuse((A.HOST_CLOCK, A.ENGINE_CLOCK, A.ONE_PRIMARY, A.DISKS_KEPT)),
    "zombies": Excuse((A.ONE_PRIMARY,)),
    "rate": Excuse(RECORDS, during=True),
    "once: twice": Excuse((*EXCLUSION, A.NO_EVICTION), during=True),
    "rounds: short": Excuse((A.ONE_PRIMARY,)),  # the old primary still lists a party that has left on the new one
    "counts: missed": Excuse(EXCLUSION, during=True),
    "hand-over: the same": Excuse(EXCLUSION, during=True),
    "hand-over: stale": Excuse(EXCLUSION),
    "records: outdated": Excuse(EXCLUSION),
    "suspicions": Excuse((*RENEWED, A.NO_STEP_BACK, A.QUICK), during=True),
    "steadiness: dropped": Excuse(
        (A.HOST_CLOCK, A.ENGINE_CLOCK, A.ONE_PRIMARY, A.NO_EVICTION, A.ALIVE, A.RUNNING, A.CONNECTED, A.ROOM)
    ),
    "steadiness: undrained": Excuse(CALM),
    "routes: felt": Excuse((A.RUNNING, A.HOST_CLOCK), during=True),
    "newcomer": Excuse((A.HOST_CLOCK, A.ENGINE_CLOCK, A.NO_STEP_BACK)),
    "patience": Excuse((A.HOST_CLOCK, *DELAYS), own_host=True),
    "promises: an extended lease lasts as long as was asked": Excuse((*RENEWED, A.QUICK), own_host=True),
    "promises: a holder finds itself among the holders": Excuse(RENEWED, own_host=True),
    "promises: held and waiting time are apart": Excuse(CALM, during=True),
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
