"""Tells a simulated client of rollbacks, which a real link finds out when it connects to the server."""

from collections.abc import Sequence

from holdfast.continuity import Continuity


class RollbackReporter:
    """Reports to one client's ``continuity`` that its server has lost writes.

    ``rollbacks`` lists the copies of the data that rollbacks have made the primary. The server goes on adding to it.
    """

    def __init__(self, rollbacks: Sequence[int], continuity: Continuity) -> None:
        self._rollbacks = rollbacks
        self._continuity = continuity
        self._newest_copy: int | None = None

    def note_answer_of(self, copy: int) -> None:
        """Report each rollback between the copies that have answered so far and this one."""
        known = copy if self._newest_copy is None else self._newest_copy
        self._newest_copy = max(known, copy)  # a reply of the former primary may come late
        for rollback in self._rollbacks:
            if known < rollback <= copy:
                self._continuity.lost("it has gone back to an earlier state", name=rollback)
