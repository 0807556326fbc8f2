"""Releases in the background the claims that a client has given up, but that the engine may still have."""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence

from ..._runtime.interface import Runtime
from ..._util.messages import get_logger
from ...contract import Engine
from ..claim_rules import LEAVE
from ..claim_state import ClaimState

log = get_logger("holdfast.renewer")

BATCH_SIZE = 256
"""The most leases that one call releases."""

CLOSE_S = 1.0
"""A closing client gives up after this long without a successful release. The remaining leases then expire."""


class BackgroundReleases:
    """The ``claims`` that still have to be released, by id. They are sent in batches, one at a time."""

    def __init__(
        self,
        engine: Engine,
        runtime: Runtime,
        patience_s: float,
        *,
        claims: dict[str, ClaimState],
        confirm: Callable[[ClaimState], None],
        on_call_ended: Callable[[Sequence[ClaimState]], None],
    ) -> None:
        self.claims = claims
        self._engine = engine
        self._runtime = runtime
        self._patience_s = patience_s
        self._confirm = confirm
        self._on_call_ended = on_call_ended
        self._due: deque[ClaimState] = deque()
        self._calling = False

    def add(self, claim_state: ClaimState) -> None:
        self._due.append(claim_state)

    def next_batch(self) -> list[ClaimState]:
        """Take the next batch. It is empty while the previous one is still being released."""
        if self._calling:
            return []
        batch: list[ClaimState] = []
        with contextlib.suppress(IndexError):  # `send_all` may empty the queue from another thread
            while len(batch) < BATCH_SIZE:
                batch.append(self._due.popleft())
        self._calling = bool(batch)
        return batch

    async def send(self, batch: Sequence[ClaimState]) -> None:
        """Release several leases with one request."""
        again_at = None
        try:
            # Nobody waits for this, so it may go on while a slow engine answers. Cut off, it might never succeed.
            await self._send(batch, max(claim_state.agenda.leave_until for claim_state in batch))
        except Exception:
            log.exception("a background request to release leases failed, and will be retried")
            again_at = self._runtime.now() + pause_s(self._runtime, batch[0])
        finally:
            self._calling = False
            for claim_state in batch:
                claim_state.call_over(LEAVE, again_at)
            self._on_call_ended(batch)

    async def _send(self, batch: Sequence[ClaimState], give_up_at: float = 0.0) -> None:
        requests = [
            self._engine.leave(claim_state.turnstile, claim_state.claim.id, claim_state.needs_tombstone)
            for claim_state in batch
        ]
        for request in requests:
            request.give_up_at = max(give_up_at, self._runtime.now() + self._patience_s)
        replies = await self._runtime.call_many(requests, self._patience_s / 2)
        again_at = self._runtime.now() + pause_s(self._runtime, batch[0])
        for claim_state, reply in zip(batch, replies, strict=True):
            if isinstance(reply, Exception):
                claim_state.call_over(LEAVE, again_at)
            else:
                self._confirm(claim_state)

    async def send_all(self) -> None:
        """Send all pending releases, because the client is closing. Give up if the engine does not answer."""
        patience_s = min(self._patience_s, CLOSE_S)
        until = self._runtime.now() + patience_s
        while self.claims and self._runtime.now() < until:  # each success moves `until`
            with contextlib.suppress(IndexError):
                while True:
                    # Take over what was queued for the loop, which would be skipped as under way.
                    self._due.popleft().call_over(LEAVE)
            now = self._runtime.now()
            due = [
                claim_state
                for claim_state in list(self.claims.values())
                if claim_state.agenda.leave_at <= now and not claim_state.agenda.under_way
            ]
            for start in range(0, len(due), BATCH_SIZE):
                owed_before = len(self.claims)
                await self._send(due[start : start + BATCH_SIZE])
                if len(self.claims) < owed_before:
                    until = self._runtime.now() + patience_s
                elif self._runtime.now() >= until:
                    return
            if self.claims:
                await self._runtime.sleep(0.01)

    def forget_calls(self) -> None:
        """Forget what is due or being sent, since the task that sends it was cancelled."""
        self._due.clear()
        self._calling = False


def pause_s(runtime: Runtime, claim_state: ClaimState) -> float:
    """Return how many seconds to wait before a failed request is repeated."""
    return min(1.0, claim_state.claim.ttl_s / 10) * (0.5 + runtime.random() / 2)
