"""Memory engines with a planted bug each, which the contract suite and the simulator must find."""

from collections.abc import Sequence
from dataclasses import replace

from holdfast.engines.memory import MemoryEngine
from holdfast.model import CellReply, Change, Claim, ClaimStatus, Fence, Turnstile


class NoOwnerCheck(MemoryEngine):
    """Releases the first claim of a queue instead of the given one."""

    def _leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> bool:
        queue = self.queues.get(turnstile.address)
        return super()._leave(turnstile, next(iter(queue.claims)) if queue else claim_id, tombstone)


class OffByOne(MemoryEngine):
    """Admits one claim too many."""

    def _enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> ClaimStatus:
        return super()._enter(replace(turnstile, capacity=turnstile.capacity + 1), claim, nowait)


class NoTombstones(MemoryEngine):
    """Forgets that a claim was released, so that a delayed request creates it again."""

    def _leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> bool:
        left = super()._leave(turnstile, claim_id, tombstone)
        self.tombstones.clear()
        return left


class TokensRestart(MemoryEngine):
    """Counts tokens from the beginning when a queue is empty."""

    def _leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> bool:
        left = super()._leave(turnstile, claim_id, tombstone)
        if turnstile.address not in self.queues:
            self.last_token = 0
            self.tokens_us = lambda: 0
        return left


class NoFenceOnOpen(MemoryEngine):
    """Does not refuse older tokens after a cell was opened."""

    def _open(self, name: str, fence: Fence) -> CellReply:
        before = self.cells[name].head if name in self.cells else None
        reply = super()._open(name, fence)
        if before is not None:
            self.cells[name].head = before
        return reply


class NoVersion(MemoryEngine):
    """Writes to a cell whatever its version is."""

    def _put(
        self, name: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> CellReply:
        stands = self.cells[name].head.version if name in self.cells else version
        return super()._put(name, fence, stands, op_id, value, changes)
