"""The figures of one scenario, and how they follow from its history."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from ..checkers import admission, writes
from ..history import Event
from .clients import CLIENTS, NEWCOMER, SIDES, TURN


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

    def measure(self, events: Sequence[Event], began: float, ended: float, *, was_cut: bool) -> None:
        """Fill in what the clients' history shows. The event came at ``began``, and was watched until ``ended``."""
        verdict = admission.check(events)
        self.acquisitions, self.second_holders = verdict.checked, verdict.counts.total()
        lasting = (event for event in events if not event.get("who", "").endswith(NEWCOMER))
        self.second_holders_without_newcomers = admission.check(lasting).counts.total()

        verdict = writes.check(events)
        self.writes, self.lost_writes = sum(event["what"] == "done" for event in events), verdict.counts["lost"]
        if odd := verdict.counts.total() - self.lost_writes:
            self.problems.append(f"{odd} writes are in a cell although their clients were told that they failed")

        seats = {f"seat-{side}-{number}" for side in SIDES[was_cut:] for number in range(CLIENTS)}
        lost = {event["key"] for event in events if event["what"] == "lost" and event["why"] == "told"}
        self.leaders, self.deposed = len(seats), len(seats & lost)

        notes = [event for event in events if event["what"] == "note"]
        turns = (note["at"] for note in notes if note["text"] == TURN and note["who"] == "far")
        self.pause_s = longest_pause_s(turns, began, ended)
        stalls = (event["until"] - event["at"] for event in events if event["what"] == "stalled")
        self.stall_s = round(max(stalls, default=0.0), 2)
        self.problems += sorted({note["text"] for note in notes if note.get("is_crash")})


def longest_pause_s(successes: Iterable[float], began: float, ended: float) -> float | None:
    """Return the longest time without a success from ``began`` on, or None if there was none after ``ended``."""
    times = sorted(at for at in successes if at > began)
    if not times or times[-1] < ended:
        return None
    return round(max(later - earlier for earlier, later in itertools.pairwise([began, *times])), 2)
