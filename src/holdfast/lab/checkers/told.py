"""The part of the checker `agreement` that judges when a program was told that its lease had ended.

The other checkers end a hold at its deadline, and show that no other hold begins before that. But a program works on
until it is told. So its ``told`` must follow the lease's end within ``tell_s`` of the ``start`` event, whatever the
network and the engine do. Only the time in which the process was paused, or had ``stalled``, does not count.
"""

from collections.abc import Iterable

from ..history import Event
from .holders import text
from .standstills import Standstills
from .verdict import Verdict

TELL_S = 0.5
"""The bound for a history whose ``start`` event states none. Threads have to wake and start, on a busy machine."""


class Tellings:
    """The ``told`` events of a history."""

    def __init__(self) -> None:
        self._told: list[Event] = []
        self._standstills = Standstills()
        self._bound_s = TELL_S

    def follow(self, event: Event) -> None:
        self._standstills.follow(event)
        if event["what"] == "start":
            self._bound_s = event.get("tell_s") or TELL_S
        elif event["what"] == "told":
            self._told.append(event)

    def judge(self, verdict: Verdict) -> None:
        """Add each ``told`` that came late to ``verdict``, and the longest delay to its facts."""
        for told in self._told:
            verdict.checked += 1
            late_s = self._standstills.running_s(told["who"], told["since"], told["at"])
            verdict.facts["longest_untold_s"] = max(verdict.facts.get("longest_untold_s", 0.0), late_s)
            if late_s > self._bound_s:
                ran = f"{told['who']} ran for {late_s:.3f} s after its lease on {text(told['key'])} had ended"
                verdict.add("told late", f"{ran}, without {told['by']}; the limit is {self._bound_s:g} s", told)


def check(events: Iterable[Event]) -> Verdict:
    """Check only that each program was told in time."""
    verdict = Verdict("told")
    tellings = Tellings()
    for event in events:
        tellings.follow(event)
    tellings.judge(verdict)
    return verdict
