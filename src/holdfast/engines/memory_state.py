"""The data and operations of the engine in memory: the reference that all others are tested against."""

import heapq
import os
import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import ClassVar

from .._util.clock import monotonic, wall
from ..contract import TOMBSTONE_S, Deliver
from ..errors import Misuse
from ..model import (
    CellReply,
    CellSnapshot,
    Change,
    Claim,
    ClaimStatus,
    Fence,
    Listed,
    Page,
    SharedClaim,
    Signal,
    Snapshot,
    Turnstile,
    is_named,
)
from .common import cell_change
from .common.cell_change import CellHead, PutArguments
from .common.paging import BEFORE_MARKS
from .common.queue_change import NO_TOMBSTONES, ClaimQueue, QueueChange, QueueTime, Tombstone
from .memory_queue import MemoryQueue

PAGE = 1000
"""How many queues one page of a listing has."""


@dataclass
class _Cell:
    head: CellHead
    entries: dict[str, bytes] = field(default_factory=dict[str, bytes])


class MemoryState:
    """All turnstiles and cells."""

    # Callers must hold the mutex `self.lock` while they call any method.

    Changes: ClassVar[type[QueueChange]] = QueueChange
    """The class that computes the changes of queues."""

    def __init__(
        self,
        clock: Callable[[], float] = monotonic,
        tokens_us: Callable[[], float] = lambda: wall() * 1e6,
        *,
        tombstones: bool = True,
    ) -> None:
        # The clock by which leases expire, in seconds.
        self.clock = clock
        # How long tombstones are kept. Only tests that delay or duplicate requests need them.
        self.tombstone_s = TOMBSTONE_S if tombstones else 0.0
        # The time in microseconds, for new tokens.
        self.tokens_us = tokens_us
        self.identity = f"memory:{os.urandom(8).hex()}"
        self.lock = threading.RLock()
        # Counts the operations started on this object. A signal handler may run an operation in the middle of another.
        # The interrupted one notices that the count has changed, and starts over.
        self.calls = 0
        self.queues: dict[str, MemoryQueue] = {}
        self._sweep_at = 64
        self.last_token = 0
        # The tombstones are in order of expiry.
        self.tombstones: OrderedDict[tuple[str, str], Tombstone] = OrderedDict()
        self.cells: dict[str, _Cell] = {}
        self.inboxes: dict[str, Deliver] = {}
        self.watchers: dict[str, set[str]] = {}

    def _change[T](self, turnstile: Turnstile, operate: Callable[[QueueChange], T], claim_id: str = "") -> T:
        address = turnstile.address
        key = address, claim_id
        while True:
            self.calls += 1
            calls = self.calls
            moment = self._moment()
            self._drop_tombstones(moment.now)
            buried = self.tombstones.get(key)
            tombstones = NO_TOMBSTONES if buried is None else {claim_id: buried}
            stored = self.queues.get(address)
            before = None if stored is None else ClaimQueue(stored.turnstile, stored.take_index())
            change = self.Changes(before, turnstile, moment, self.last_token, tombstones)
            reply: T | Misuse
            try:
                reply = operate(change)
            except Misuse as error:
                # Raise it after the queue is saved, from which expired claims may have been removed.
                reply = error
            after = MemoryQueue(change.turnstile, change.claims, stored) if change.claims else None
            token = change.last_token
            buried = change.tombstones.get(claim_id)
            if self.calls != calls:
                continue
            # No signal handler can interrupt the following updates. CPython runs handlers only at function calls and
            # between loop iterations, and these statements contain no calls or loops.
            self.last_token = token
            if buried is not None:
                self.tombstones[key] = buried
            if after is None:
                if address in self.queues:
                    del self.queues[address]
            else:
                self.queues[address] = after
            break
        for inbox, signal in change.signals:
            # A simulation must send notifications in the same order each time, so sort the receivers.
            for receiver in sorted(self.watchers.get(address, ())) if inbox is None else (inbox,):
                self._signal(receiver, signal)
        if isinstance(reply, Misuse):
            raise reply
        return reply

    def _moment(self) -> QueueTime:
        now = self.clock()
        return QueueTime(now, self.tokens_us())

    def _drop_tombstones(self, now: float) -> None:
        while (first := next(iter(self.tombstones.items()), None)) is not None and first[1].until <= now:
            self.tombstones.pop(first[0], None)

    def _enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> ClaimStatus:
        if type(claim) is SharedClaim:
            return self._change(turnstile, lambda change: change.enter_shared(claim, nowait), claim.id)
        return self._change(turnstile, lambda change: change.enter(claim, nowait), claim.id)

    def _leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> bool:
        return self._change(turnstile, lambda change: change.leave(claim_id, tombstone, self.tombstone_s), claim_id)

    def _renew(self, turnstile: Turnstile, claim: Claim) -> ClaimStatus:
        if not claim.inbox and len(self.queues) > self._sweep_at:  # detached claims' names may never be used again
            self._sweep()
        return self._change(turnstile, lambda change: change.renew(claim))

    def _look(self, turnstile: Turnstile) -> Snapshot:
        return self._change(turnstile, lambda change: change.look())

    def _sweep(self) -> None:
        """Remove the queues whose claims have all expired."""
        for queue in list(self.queues.values()):
            self._look(queue.turnstile)
        self._sweep_at = 2 * len(self.queues) + 64

    def _page(self, prefix: str, start: str, *, skips_marks: bool = False) -> Page:
        wanted = [address for address in list(self.queues) if not (skips_marks and address.startswith(BEFORE_MARKS))]
        after = (address for address in wanted if address > start and is_named(address, prefix))
        addresses = heapq.nsmallest(PAGE, after)
        found: list[Listed] = []
        for address in addresses:
            if address in self.queues:
                listed = self._change(self.queues[address].turnstile, lambda change: change.count())
                if listed.admitted + listed.waiting:
                    found.append(listed)
        return Page(tuple(found), addresses[-1] if len(addresses) == PAGE else "")

    def _signal(self, inbox: str, signal: Signal) -> None:
        if deliver := self.inboxes.get(inbox):
            deliver(signal)

    def _open(self, name: str, fence: Fence) -> CellReply:
        cell = self.cells.get(name)
        reply, head = cell_change.open_cell(None if cell is None else cell.head, fence)
        if cell is None:
            self.cells[name] = _Cell(head)
        else:
            cell.head = head
        return reply

    def _put(
        self, name: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> CellReply:
        cell = self.cells.get(name)
        if cell is None:
            return CellReply(False)
        done = cell_change.put(cell.head, cell.entries, PutArguments(fence, version, op_id, value, changes))
        if done.head is not None:
            cell.head = done.head
            for key, entry in done.entries.items():
                if entry is None:
                    cell.entries.pop(key, None)
                else:
                    cell.entries[key] = entry
        return done.reply

    def _read(self, name: str, keys: Sequence[str] | None, with_value: bool) -> CellSnapshot:
        cell = self.cells.get(name)
        if cell is None:
            return CellSnapshot()
        return cell_change.read(cell.head, cell.entries, keys, with_value)
