"""Tracks when each process of a history stood still: it was paused, or it recorded that it had ``stalled``."""

import math

from ..history import Event


class Standstills:
    """The times in which processes could not act. A pause and a stall may overlap."""

    def __init__(self) -> None:
        self._spans: dict[str, list[tuple[float, float]]] = {}
        self._paused_at: dict[str, float] = {}

    def follow(self, event: Event) -> None:
        what = event["what"]
        who = event.get("who", "")
        if what == "stalled":
            self._spans.setdefault(who, []).append((event["at"], event["until"]))
        elif what == "paused":
            self._paused_at[who] = event["at"]
        elif what in ("resumed", "killed") and who in self._paused_at:
            self._spans.setdefault(who, []).append((self._paused_at.pop(who), event["at"]))

    def of(self, who: str) -> list[tuple[float, float]]:
        """Return the start and the end of each standstill of a process, the earliest first."""
        unended = [(self._paused_at[who], math.inf)] if who in self._paused_at else []
        return sorted([*self._spans.get(who, ()), *unended])

    def running_s(self, who: str, since: float, until: float) -> float:
        """Return for how long a process could act between two times."""
        ran_s = 0.0
        for start, end in self.of(who):
            ran_s += max(0.0, min(start, until) - since)
            since = max(since, end)
        return ran_s + max(0.0, until - since)
