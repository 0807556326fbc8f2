"""A queue of the engine in memory. A change costs about the same however long the queue is."""

from collections.abc import Mapping, Sequence

from ..model import Turnstile
from .common.claim_index import ClaimIndex
from .common.queue_entry import QueueEntry

type _Log = tuple[_Log, Sequence[tuple[str, QueueEntry | None]]] | None
"""The earlier changes, and the edits of the latest one."""


class MemoryQueue:
    """One version of a queue, whose claims never change. They are an earlier copy, and a log of the edits since.

    A change takes the version's index, edits that in place, and passes it on to the next version. A signal handler may
    interrupt the change, and raise or make a change of its own. The half-edited index is then used by nobody else:
    the next change finds none, and builds one from the log.
    """

    __slots__ = ("_copy", "_edits_left", "_log", "_unused_index", "turnstile")

    def __init__(self, turnstile: Turnstile, index: ClaimIndex, before: MemoryQueue | None) -> None:
        self.turnstile = turnstile
        self._unused_index = [index]  # a list, since no signal handler can interrupt its `pop`
        edits = index.edits
        index.edits = []
        self._copy: Mapping[str, QueueEntry]
        self._log: _Log
        self._edits_left: int
        # A new copy is due after as many edits as the last one has entries, so each edit pays for about one entry.
        if before is None or len(edits) >= before._edits_left:
            self._copy = dict(index)
            self._log = None
            self._edits_left = len(index)
        else:
            self._copy = before._copy
            self._log = (before._log, edits) if edits else before._log
            self._edits_left = before._edits_left - len(edits)

    @property
    def claims(self) -> Mapping[str, QueueEntry]:
        """The entries by id, in order of arrival. This takes a pass over all of them."""
        newest_first: list[tuple[str, QueueEntry | None]] = []
        log = self._log
        while log is not None:
            log, edits = log
            newest_first += reversed(edits)
        claims = dict(self._copy)
        for id, entry in reversed(newest_first):
            if entry is None:
                del claims[id]
            else:
                claims[id] = entry
        return claims

    def take_index(self) -> ClaimIndex:
        """Return an index of the claims, which only the caller has."""
        try:
            return self._unused_index.pop()
        except IndexError:
            return ClaimIndex(self.claims)
