"""The claims of a client that are due for renewal, with holders ahead of waiters. No I/O."""

from collections import deque

from ..claim_state import ClaimState
from .queue import RenewalCall, RenewalQueue


class DueRenewals:
    """Decides which claims to renew next.

    A waiter that is renewed too late only enters again, but a holder loses its lock. So holders have a queue and calls
    of their own, and the waiters stand back while a holder is late.
    """

    def __init__(self, patience_s: float) -> None:
        self._holders: RenewalQueue[ClaimState] = RenewalQueue(patience_s)
        self._waiters: RenewalQueue[ClaimState] = RenewalQueue(patience_s)
        # The entries of `_waiters` that count. That of a promoted claim stays there, and is skipped when it comes up.
        self._waiting: set[ClaimState] = set()
        self._promoted: deque[ClaimState] = deque()

    def add(self, claim_state: ClaimState) -> None:
        if claim_state.admitted:
            self._holders.add(claim_state, claim_state.validity.deadline)
        else:
            self._waiting.add(claim_state)
            self._waiters.add(claim_state, claim_state.validity.deadline)

    def promote(self, claim_state: ClaimState) -> None:
        """Move a claim to the holders, if it is among the waiters. Any thread may call this."""
        self._promoted.append(claim_state)

    def next_call(self, now: float) -> RenewalCall[ClaimState] | None:
        """Take the claims for the next call. Return None if none can be made now."""
        while self._promoted:
            if (claim_state := self._promoted.popleft()) in self._waiting:
                self._waiting.remove(claim_state)
                self.add(claim_state)
        if call := self._holders.next_call(now):
            return call
        if _has_less_left(self._holders.first, 1 / 2, now):
            return None
        while call := self._waiters.next_call(now):
            call.claims = [claim_state for claim_state in call.claims if claim_state in self._waiting]
            if call.claims:
                self._waiting.difference_update(call.claims)
                return call
            self._waiters.over(call, now, answered=False)
        return None

    def over(self, call: RenewalCall[ClaimState], now: float, *, answered: bool) -> None:
        """Record that a call has ended."""
        queue = self._waiters if call in self._waiters.calls else self._holders
        queue.over(call, now, answered=answered)

    def is_behind(self, now: float) -> bool:
        """Return whether a claim has less than a third of its TTL left, and its renewal is not sent yet."""
        return any(_has_less_left(queue.first, 1 / 3, now) for queue in (self._holders, self._waiters))

    def clear(self) -> None:
        """Forget all claims in a forked child process, because they belong to its parent."""
        self._holders.clear()
        self._waiters.clear()
        self._waiting.clear()
        self._promoted.clear()


def _has_less_left(claim_state: ClaimState | None, share: float, now: float) -> bool:
    return claim_state is not None and claim_state.validity.deadline - now < claim_state.claim.ttl_s * share
