"""The part of the checker `agreement` that judges leases which had ended when `acquire()` returned them.

A process can only look at its lease after the return, and the lease may end between the library's last check and that
look. So an ``ended`` event is excused in two cases:

* The process stood still when the deadline passed, and until just before the return: it was paused, or it recorded
  that it had ``stalled``.
* The test removed the claim: it evicted it, or emptied the server during the call.
"""

from ..history import Event
from .holders import text
from .standstills import Standstills
from .verdict import Verdict

GOES_ON_S = 0.5
"""How long a thread may need to get from the end of a standstill to its look at the lease."""


class EndedLeases:
    """The ``ended`` events of a history, and what may excuse them."""

    def __init__(self) -> None:
        self._ended: list[Event] = []
        self._standstills = Standstills()
        self._removals: list[Event] = []

    def follow(self, event: Event) -> None:
        what = event["what"]
        self._standstills.follow(event)
        if what == "ended":
            self._ended.append(event)
        elif what == "fault" and event["kind"] in ("evict", "flush"):
            self._removals.append(event)

    def judge(self, verdict: Verdict) -> None:
        """Add each ``ended`` event without an excuse to ``verdict``, and count the others among its facts."""
        for ended in self._ended:
            verdict.checked += 1
            if self._stood_still(ended) or self._was_removed(ended):
                verdict.facts["ended_leases_excused"] = verdict.facts.get("ended_leases_excused", 0) + 1
            else:
                said = f"acquire() gave {ended['who']} a lease on {text(ended['key'])} that had ended"
                verdict.add("ended lease", said, ended)

    def _stood_still(self, ended: Event) -> bool:
        spans = self._standstills.of(ended["who"])
        return any(start <= ended["until"] <= ended["at"] <= end + GOES_ON_S for start, end in spans)

    def _was_removed(self, ended: Event) -> bool:
        return any(_has_removed(fault, ended) for fault in self._removals if fault["at"] <= ended["at"])


def _has_removed(fault: Event, ended: Event) -> bool:
    if fault["kind"] == "evict":
        return ended.get("claim") in fault.get("claims", ())
    flush_ended_at = fault.get("until", fault["at"])
    return bool(ended["since"] <= flush_ended_at)
