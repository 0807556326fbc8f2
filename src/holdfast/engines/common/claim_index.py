"""The claims of a queue, with the sums and orders that spare a change a pass over all of them."""

from bisect import bisect_left, insort
from collections.abc import Mapping
from typing import override

from .queue_entry import QueueEntry


class ClaimIndex(dict[str, QueueEntry]):
    """A queue's entries by id, in order of arrival. Only ``index[id] = entry`` and `remove` may change them."""

    __slots__ = ("_places", "edits", "held", "holder_ends", "unwanted", "waiter_ends", "waiters")

    def __init__(self, entries: Mapping[str, QueueEntry]) -> None:
        self.held = 0
        """The sum of the holders' weights."""
        self.holder_ends: list[tuple[float, str]] = []
        """The end and id of each holder, the earliest first."""
        self.waiter_ends: list[tuple[float, str]] = []
        self.waiters: list[str] = []
        """The waiters' ids, in order of arrival."""
        self._places: dict[str, int] = {}  # for each waiter, a number that rises along `waiters`
        self.unwanted: dict[str, None] = {}
        """The ids of the holders that have not been told that others wait."""
        self.edits: list[tuple[str, QueueEntry | None]] = []
        """The changes so far, with None for a removal."""
        if entries:
            self._fill(entries)

    def _fill(self, entries: Mapping[str, QueueEntry]) -> None:
        # A document store does this for each request. Adding the entries one by one would take several times as long.
        self.update(entries)
        for id, entry in entries.items():
            if entry.admitted:
                self.held += entry.claim.weight
                self.holder_ends.append((entry.ends_at, id))
                if not entry.wanted:
                    self.unwanted[id] = None
            else:
                self._places[id] = len(self.waiters)
                self.waiters.append(id)
                self.waiter_ends.append((entry.ends_at, id))
        self.holder_ends.sort()
        self.waiter_ends.sort()

    @override
    def __setitem__(self, id: str, entry: QueueEntry) -> None:
        if id in self:
            self._uncount(id)
        super().__setitem__(id, entry)
        self.edits.append((id, entry))
        if not entry.admitted:
            insort(self.waiter_ends, (entry.ends_at, id))
            if id not in self._places:
                self._places[id] = self._places[self.waiters[-1]] + 1 if self.waiters else 0
                self.waiters.append(id)
            return
        self.held += entry.claim.weight
        insort(self.holder_ends, (entry.ends_at, id))
        if id in self._places:
            self._end_wait(id)
        if entry.wanted:
            self.unwanted.pop(id, None)
        else:
            self.unwanted[id] = None

    def remove(self, id: str) -> None:
        self._uncount(id)
        del self[id]
        self.edits.append((id, None))
        self.unwanted.pop(id, None)
        if id in self._places:
            self._end_wait(id)

    def rank(self, id: str) -> int:
        """Return how many waiters are ahead of a waiter."""
        return bisect_left(self.waiters, self._places[id], key=self._places.__getitem__)

    def remove_expired(self, now: float) -> bool:
        """Remove the claims that have ended by ``now``, and return whether there were any."""
        size = len(self)
        for ends in (self.holder_ends, self.waiter_ends):
            while ends and ends[0][0] <= now:
                self.remove(ends[0][1])
        return len(self) < size

    def _uncount(self, id: str) -> None:
        entry = self[id]
        ends = self.waiter_ends
        if entry.admitted:
            ends = self.holder_ends
            self.held -= entry.claim.weight
        del ends[bisect_left(ends, (entry.ends_at, id))]

    def _end_wait(self, id: str) -> None:
        del self.waiters[self.rank(id)]
        del self._places[id]
