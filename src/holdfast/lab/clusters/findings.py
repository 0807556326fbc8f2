"""The figures of one scenario, and how they follow from its history."""

import itertools
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from ..checkers import admission, writes
from ..history import Event
from .asking import ARRIVED, GRANTED, HELD_BACK, LATE, NEWCOMER, RECORDED
from .clients import CLIENTS, SIDES, TURN

OUTAGE_S = 1.0
"""A deployment that confirms no write for this long counts as away. The probes try five times as often."""

type Span = tuple[float, float]


@dataclass(slots=True)
class ClusterFindings:
    """What one scenario measured. A pause is None if it had not ended when the scenario did."""

    cluster: str
    event: str
    ttl_s: float
    version: str = ""
    acquisitions: int = 0
    second_holders: int = 0
    """The acquisitions of a lock that another client held."""
    second_holders_without_newcomers: int = 0
    """The same among the clients that were connected before the event."""
    writes: int = 0
    """The cell writes that were acknowledged."""
    lost_writes: int = 0
    leaders: int = 0
    """The leaders that could reach the majority all along."""
    deposed: int = 0
    away_s: float | None = None
    """The longest time for which no member on the majority's side confirmed a write."""
    pause_s: float | None = None
    """The longest time between two acquisitions of a free lock."""
    client_pause_s: float | None = None
    """The longest time between two writes of the server's own client."""
    stall_s: float = 0.0
    """The longest time, if over a second, for which a busy machine held up the thread that looks at the leases."""
    problems: list[str] = field(default_factory=list[str])
    """Whatever else went wrong, in the clients or in the scenario itself."""
    longest_wait_s: float = 0.0
    """The longest wait for a free lock by a forked child, a command, or a client with a long lease."""
    held_back_s: float | None = None
    """The longest time for which any client waited for a free lock while the deployment was there. None in a result
    that was saved without it."""
    late_tries: int = 0
    """How often an idle, forked or new client tried a free lock after the longest wait had to be over."""
    late_refusals: list[str] = field(default_factory=list[str])
    """The client and the TTL of each such try that failed."""
    second_holders_after_record: int = 0
    """The second holders that are due to newcomers which came after a busy client had recorded the loss."""
    delay_s: float = 0.0
    """The longest time for which a busy client was answered, and was refused every free lock: a recovery delay."""

    def measure(self, events: Sequence[Event], began: float, ended: float, *, was_cut: bool) -> None:
        """Fill in what the clients' history shows. The event came at ``began``, and was watched until ``ended``."""
        verdict = admission.check(events)
        self.acquisitions = verdict.checked
        self.second_holders = verdict.counts.total()
        lasting = (event for event in events if not event.get("who", "").endswith(NEWCOMER))
        self.second_holders_without_newcomers = admission.check(lasting).counts.total()
        avoidable = admission.check(_without_early_newcomers(events, began)).counts.total()
        self.second_holders_after_record = avoidable - self.second_holders_without_newcomers

        verdict = writes.check(events)
        self.writes = sum(event["what"] == "done" for event in events)
        self.lost_writes = verdict.counts["lost"]
        if odd := verdict.counts.total() - self.lost_writes:
            self.problems.append(f"{odd} writes are in a cell although their clients were told that they failed")

        sides_with_majority = ("far",) if was_cut else SIDES
        seats = {f"seat-{side}-{number}" for side in sides_with_majority for number in range(CLIENTS)}
        lost = {event["key"] for event in events if event["what"] == "lost" and event["why"] == "told"}
        self.leaders = len(seats)
        self.deposed = len(seats & lost)

        notes = [event for event in events if event["what"] == "note"]
        self.pause_s = longest_pause_s(_turns(notes), began, ended)
        stalls = (event["until"] - event["at"] for event in events if event["what"] == "stalled")
        self.stall_s = round(max(stalls, default=0.0), 2)
        self.problems += sorted({note["text"] for note in notes if note.get("is_crash")})

    def measure_waits(self, events: Sequence[Event], confirmed: Iterable[float], watched: Span) -> None:
        """Fill in how long free locks were withheld. ``confirmed`` are the times at which a member took a write."""
        began, over = watched
        notes = [event for event in events if event["what"] == "note" and event["at"] <= over]
        granted = {note["id"]: note["at"] for note in notes if note["text"] == GRANTED}
        # A wait that had not ended lasted at least until the scenario did.
        waits = [(note["at"], granted.get(note["id"], over)) for note in notes if note["text"] == HELD_BACK]
        self.longest_wait_s = round(max((until - since for since, until in waits), default=0.0), 2)

        pauses = _gaps(_turns(notes), watched)
        refusals = [note["at"] for note in notes if note["text"] == RECORDED]
        self.delay_s = round(max(_spread_s(refusals, pause) for pause in pauses), 2)

        waits += pauses
        outages = [(since, until) for since, until in _gaps(confirmed, watched) if until - since > OUTAGE_S]
        self.held_back_s = round(max(_longest_part_s(wait, outages) for wait in waits), 2)

        tries = [note for note in notes if note["text"] == LATE and note["at"] > began and _had_a_chance(note, outages)]
        self.late_tries = len(tries)
        self.late_refusals = [f"{note['who']}, ttl_s={note['ttl_s']:g}" for note in tries if not note["is_granted"]]


def _without_early_newcomers(events: Iterable[Event], began: float) -> Iterator[Event]:
    """Leave out the leases of the newcomers that came before a loss was recorded. ``events`` are in order."""
    is_recorded = False
    informed: set[str] = set()  # newcomers of one name come one after the other
    early_leases: set[str] = set()
    for event in events:
        who = event.get("who", "")
        if event.get("text") == RECORDED and event["at"] > began:
            is_recorded = True
        elif event.get("text") == ARRIVED and is_recorded:
            informed.add(who)
        elif event["what"] in ("ask", "own") and who.endswith(NEWCOMER) and who not in informed:
            early_leases.add(event["id"])
        if event.get("id") not in early_leases:
            yield event


def _had_a_chance(late_try: Event, outages: Sequence[Span]) -> bool:
    """Return whether a try was answered, or else whether the deployment was there all the time."""
    met_outage = any(away_at < late_try["at"] and back_at > late_try["since"] for away_at, back_at in outages)
    return late_try["is_granted"] is not None or not met_outage


def _turns(notes: Iterable[Event]) -> list[float]:
    return [note["at"] for note in notes if note["text"] == TURN and note["who"] == "far"]


def _gaps(successes: Iterable[float], watched: Span) -> list[Span]:
    began, over = watched
    return list(itertools.pairwise([began, *sorted(at for at in successes if began < at < over), over]))


def _spread_s(times: Iterable[float], span: Span) -> float:
    """Return the time from the first to the last of the ``times`` that fall into ``span``."""
    since, until = span
    within = [at for at in times if since < at < until]
    return max(within) - min(within) if within else 0.0


def _longest_part_s(wait: Span, outages: Sequence[Span]) -> float:
    """Return the longest part of ``wait`` without an outage. ``outages`` are in order."""
    since, until = wait
    longest_s = 0.0
    for away_at, back_at in outages:
        if away_at < until and back_at > since:
            longest_s = max(longest_s, away_at - since)
            since = back_at
    return max(longest_s, until - since)


def longest_pause_s(successes: Iterable[float], began: float, ended: float) -> float | None:
    """Return the longest time without a success from ``began`` on, or None if there was none after ``ended``."""
    times = sorted(at for at in successes if at > began)
    if not times or times[-1] < ended:
        return None
    return round(max(later - earlier for earlier, later in itertools.pairwise([began, *times])), 2)
