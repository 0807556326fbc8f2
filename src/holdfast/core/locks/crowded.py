"""Acquiring an overloaded lock. Most callers then give up, so each gets a claim and a lease only with its turn."""

from __future__ import annotations

from ...model import NEVER_S, Claim
from ..claim_state import ClaimState
from ..contention import local_waiting
from ..contention.local_queue import LocalCaller, LocalQueue
from ..session import Session
from . import lease as leases
from .options import LockSpec, check_timeout, timeout_until
from .timeouts import timeout_for
from .turns import queue_in_turn
from .waiting import Queue, Strategy
from .withdrawal import outwait_leaves


def call_in_crowd(session: Session, spec: LockSpec, strategy: Strategy, timeout_s: float | None) -> CrowdedCall | None:
    """Return a call that can wait without a claim, or None if the lock has to be acquired in the usual way."""
    address = spec.turnstile.address
    local_queue = session.local_queues.get(address)
    now = session.runtime.now()
    if local_queue is None or now >= local_queue.overload.until or type(strategy) is not Queue or timeout_s == 0:
        return None
    if session.outages.fail_fast_s != NEVER_S:
        delay_s, _ = session.renewer.continuity.delay_of(spec.turnstile, spec.ttl_s)
        if delay_s or session.outages.open_breaker(address):  # such a call may have to fail fast
            return None
    if timeout_s is not spec.timeout_s:
        check_timeout(timeout_s)
    deadline = NEVER_S if timeout_s is None else now + timeout_s
    caller = LocalCaller(spec.turnstile, spec.weight, spec.ttl_s, session.runtime.mailbox(), now, deadline)
    return CrowdedCall(session, spec, local_queue, caller)


class CrowdedCall:
    """One call for an overloaded lock: `wait_for_turn`, then `acquire`, and after any error `give_up`."""

    __slots__ = ("_caller", "_claim", "_local_queue", "_reporter", "_session", "_spec")

    def __init__(self, session: Session, spec: LockSpec, local_queue: LocalQueue, caller: LocalCaller) -> None:
        self._session = session
        self._spec = spec
        self._local_queue = local_queue
        self._caller = caller
        self._reporter = session.new_reporter()
        if self._reporter is not None:
            self._claim = Claim(
                session.new_id(), spec.weight, spec.ttl_s, session.runtime.inbox, session.owner, spec.payload
            )

    async def wait_for_turn(self) -> ClaimState:
        """Return the state of the caller's new claim, once it may be sent. Raises `AcquireTimeout` or `Unavailable`."""
        session = self._session
        spec = self._spec
        caller = self._caller
        local_waiting.arrive(session, self._local_queue, caller)
        if caller.turn_at == NEVER_S:
            if self._reporter is not None:
                self._reporter.step("waiting", spec.turnstile, self._claim, token=0)
            if not await local_waiting.wait_for_turn(session, self._local_queue, caller, caller.deadline):
                raise timeout_for(session, spec.turnstile, spec.ttl_s, heeds_delay=True)
        claim_state = leases.new_claim_state(session, spec)
        claim_state.reporter = self._reporter
        return claim_state

    async def acquire(self, claim_state: ClaimState, *, is_job: bool) -> None:
        """Wait until the claim is admitted, as `lease.acquire` does."""
        timeout_s = timeout_until(self._session.runtime, self._caller.deadline)
        is_new_call = not self._local_queue.counts_as_queued(self._caller)
        await leases.acquire(self._session, claim_state, self, timeout_s, is_job=is_job, is_new_call=is_new_call)

    async def take(self, session: Session, claim_state: ClaimState, deadline: float) -> None:
        """Do as `Queue` does, in the turn that the caller has."""
        caller = self._caller
        if caller.uses_turn:  # the turn is over, and the lease has ended before it could be used
            await Queue().take(session, claim_state, deadline)
            return
        caller.claim_state = claim_state
        try:
            await queue_in_turn(session, claim_state, self._local_queue, caller)
        except BaseException as error:
            local_waiting.leave(session, self._local_queue, caller, error)
            raise
        local_waiting.leave(session, self._local_queue, caller, None)

    async def give_up(self, error: BaseException) -> None:
        """Leave the local queue, and tell the hooks."""
        local_queue = self._local_queue
        if self._caller.uses_turn and self._caller not in local_queue.callers:
            return  # it has left with its claim, which reports its own end
        local_waiting.leave(self._session, local_queue, self._caller, error)
        if self._reporter is not None:
            self._reporter.note_failure(error)
            self._reporter.step("gave_up", self._spec.turnstile, self._claim, token=0)
        if not local_queue.callers:
            await outwait_leaves(self._session, local_queue, error)
