"""The caller's side of ``batched``: it waits until a batch takes its item, or leads one, and then gets its outcome."""

from collections.abc import Callable
from typing import Any

from ...errors import AcquireTimeout, HoldfastError, Misuse, add_wait
from ...hooks.batches import ItemReporter
from ...model import NEVER_S
from ..claim_rules import NEW
from ..claim_state import ClaimState
from ..contention.local_queue import LocalQueue
from ..locks import bounded, withdrawal
from ..locks import lease as leases
from ..locks.contended import local_queue_of, wait_for_turn
from ..locks.lease import LeaseBase
from ..locks.options import LockSpec, lock_deadline, timeout_until
from ..ownership import nested_holds
from ..patience import NO_WAIT
from ..session import Session
from . import leading
from .batch import ItemBatch
from .items import UNANSWERED, Item
from .outcomes import ItemError
from .work import BatchWork


class BatchedCall[L: LeaseBase]:
    """One call of ``batched``. ``start`` has a batch run by another thread or task, which has an empty context."""

    __slots__ = ("_batch", "_item", "_new_lease", "_session", "_spec", "_start")

    def __init__(
        self,
        session: Session,
        spec: LockSpec,
        new_lease: Callable[[Session, ClaimState], L],
        start: Callable[[ItemBatch[L]], None],
    ) -> None:
        self._session = session
        self._spec = spec
        self._new_lease = new_lease
        self._start = start
        self._batch: ItemBatch[L] | None = None

    async def submit(self, work: BatchWork, value: object) -> Any:
        """Return the result of the item ``value``, or raise its error."""
        session = self._session
        spec = self._spec
        waiter = bounded.new_call(session, spec)
        if nested_holds.may_hold(session.held_leases, spec.key, waiter.thread_or_task):
            self._refuse_holder()
        if spec.max_waiters and not bounded.join(session, spec, waiter, may_wait=False):
            raise waiter.error()  # before a claim is made, since most calls of a spike may end here
        claim_state = leases.new_claim_state(session, spec)
        if session.hooks:
            claim_state.reporter = _new_reporter(session, claim_state)
        deadline = lock_deadline(session.runtime, spec.timeout_s)
        item = self._item = Item(session, claim_state, waiter, deadline, work, value)
        try:
            # While the breaker is open, the caller probes the engine or fails fast.
            may_wait_inside = deadline != NO_WAIT and not session.outages.open_breaker(spec.turnstile.address)
            is_alone = may_wait_inside and leading.begin_alone(session, item)
            # An unbounded item is listed here too, so that its batch can take it off the list while it sleeps on.
            if (spec.max_waiters or not is_alone) and not bounded.join(session, spec, waiter, may_wait=True):
                claim_state.reporter = None  # the hooks have been told
                raise waiter.error()
            if is_alone or not may_wait_inside or await self._gets_turn():
                await self._lead(is_alone=is_alone)
            while item.outcome is UNANSWERED:
                batch = self._batch
                if batch is not None and (claim_state.ended or batch.is_cancelled) and batch.take_back():
                    raise batch.why_not_begun()
                await session.runtime.wait_throttled(item.mailbox, NEVER_S)
        except BaseException as error:
            try:
                await self._give_up(error)
            finally:
                waiter.leave()  # after a timeout, an interrupt may have cut the clean-up short
            raise
        if type(item.outcome) is ItemError:
            item.outcome.raise_error()
        return item.outcome

    def _refuse_holder(self) -> None:
        held = self._session.held_leases
        key = self._spec.key
        holds_it = any(acquisition.is_held for acquisition in held.acquisitions_by(key, held.thread_or_task()))
        if holds_it or nested_holds.stuck(held, key, for_ever=False):
            raise Misuse(
                f"this thread or task holds {self._spec.turnstile.address}, so a batch under that lock would wait for "
                "it: release the lock first, or do the work directly"
            )

    async def _gets_turn(self) -> bool:
        """Wait inside the local queue. Return True if this item is to lead, and False if a batch has taken it."""
        session = self._session
        item = self._item
        claim_state = item.claim_state
        if session.sole_callers:
            leading.enlist_sole_leader(session, claim_state.turnstile.address)
        item.local_queue = local_queue_of(session, claim_state, item.thread_or_task)
        if item.local_queue is None:
            return True
        if session.renewer.helper_process is None:  # the helper knows a lease only by the id of its claim
            claim_state.expect_claim()
        try:
            if session.outages.fail_fast_s == NEVER_S:
                await wait_for_turn(session, item.local_queue, item)
            else:
                await leases.take_or_fail_fast(session, claim_state, _Turn(item, item.local_queue), item.deadline)
        except HoldfastError:
            if item.keep():  # or else the item runs, whatever has ended its wait
                raise
        claim_state.stop_expecting()
        if item.keep():
            return True
        self._leave_to_batch()
        return False

    def _leave_to_batch(self) -> None:
        """Give up what an item may have got while another thread's batch took it, such as a turn or a claim."""
        item = self._item
        # The batch has done this too. But if that came just before the caller's `note_sleep`, the caller would count
        # against `max_waiters` for as long as the lock is busy.
        item.waiter.leave()
        if item.local_queue is not None and item in item.local_queue.turns:
            item.local_queue.remove(item, self._session.runtime.now())
        if item.claim_state.phase is not NEW:
            self._session.registry.drop(item.claim_state)

    async def _lead(self, *, is_alone: bool) -> None:
        """Acquire the lock, and start a batch."""
        session = self._session
        item = self._item
        claim_state = item.claim_state
        item.shares = False  # no cohort may follow
        if session.hooks:
            _start_reporting(session, claim_state)
        # The lease object comes before the request. If interrupts leave the claim to nobody, its finalizer releases it.
        batch = self._batch = ItemBatch(session, item, self._new_lease(session, claim_state))
        local_queue = item.local_queue
        strategy = leading.Leading(session, item, is_alone=is_alone)
        is_new_call = local_queue is None or not local_queue.counts_as_queued(item)
        left_s = timeout_until(session.runtime, item.deadline)
        await leases.acquire(session, claim_state, strategy, left_s, is_new_call=is_new_call)
        claim_state.watchers.append(item.mailbox)  # a closing client may cancel the runner before it begins
        self._start(batch)

    async def _give_up(self, error: BaseException) -> None:
        """Withdraw the item and its claim, unless a batch has them. That batch goes on without this caller."""
        session = self._session
        item = self._item
        claim_state = item.claim_state
        item.is_abandoned = True
        is_own = item.keep() and (self._batch is None or self._batch.take_back())
        claim_state.stop_expecting()
        item.waiter.leave()
        if not is_own:
            if self._batch is None:
                self._leave_to_batch()
            return
        leading.leave_queue(session, item, error)
        if isinstance(error, AcquireTimeout):
            add_wait(error, session.runtime.now() - item.arrived_at)
        if session.hooks:
            _start_reporting(session, claim_state)
            if claim_state.ended:  # an inherited claim may have ended while nothing was reported
                claim_state.report("gave_up")
        if not claim_state.ended:
            await withdrawal.withdraw(session, claim_state, error)


def _new_reporter(session: Session, claim_state: ClaimState) -> ItemReporter:
    engine = session.engine.capabilities.engine
    return ItemReporter(session.hooks, engine, session.runtime.now, claim_state.turnstile, claim_state.claim)


def _start_reporting(session: Session, claim_state: ClaimState) -> None:
    """Let the hooks hear of a caller that leads or gives up. A forked child says nothing of its parent's callers."""
    if isinstance(claim_state.reporter, ItemReporter) and not session.abandoned:
        claim_state.reporter.start_reporting()


class _Turn:
    """The wait for a turn, in the form of a strategy."""

    __slots__ = ("_item", "_local_queue")

    def __init__(self, item: Item, local_queue: LocalQueue) -> None:
        self._item = item
        self._local_queue = local_queue

    async def take(self, session: Session, claim_state: ClaimState, deadline: float) -> None:
        await wait_for_turn(session, self._local_queue, self._item)
