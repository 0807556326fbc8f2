"""`ItemBatch`, which takes over an admitted claim and the items that wait for it, and answers their callers."""

from collections.abc import Sequence
from contextvars import copy_context
from typing import Any

from ..._insides.threads_and_tasks import ThreadOrTask
from ..._util.messages import get_logger
from ...errors import HoldfastError, LeaseLost, Misuse, Unavailable
from ...hooks.batches import EndTrace, ItemReporter
from ..claim_state import lost_message
from ..contention.local_queue import NUDGE
from ..locks.lease import LeaseBase
from ..session import Session
from . import leading, outcomes
from .items import FirstWins, Item

log = get_logger("holdfast.lock")


class ItemBatch[L: LeaseBase]:
    """One lease, and the items that run under it.

    The leader makes the batch, and may `take_back` its claim until the batch begins. From `begin` on, the batch belongs
    to its *runner*, the thread or task that calls the function.
    """

    __slots__ = ("_end_trace", "_items", "_leader", "_race", "_results", "is_cancelled", "lease", "session")

    def __init__(self, session: Session, leader: Item, lease: L) -> None:
        self.session = session
        self.lease = lease
        self.is_cancelled = False
        self._leader = leader
        self._race = FirstWins()
        self._items: list[Item] = []
        self._results: Sequence[Any] | Misuse | None = None
        self._end_trace: EndTrace | None = None

    def take_back(self) -> bool:
        """Return the claim to the leader, so that no runner begins. Return False if one has begun."""
        return self._race.is_won_by(None)

    def note_cancelled(self) -> None:
        """Wake the leader after the runner's task was cancelled, so that it takes back a batch that has not begun."""
        self.is_cancelled = True
        self._leader.mailbox.post(NUDGE)

    def begin(self) -> bool:
        """Take over the claim, and take the items. Return False if there is nothing to run or to release."""
        session = self.session
        runner = session.runtime.thread_or_task()
        if not self._race.is_won_by(runner):
            return False
        leader = self._leader
        claim_state = leader.claim_state
        claim_state.watchers.remove(leader.mailbox)
        claim_state.context = copy_context()
        claim_state.users.add(runner)  # first, so that a closing client never finds the lease unused
        claim_state.users.discard(leader.thread_or_task)
        if isinstance(claim_state.reporter, ItemReporter):
            claim_state.reporter.take_over()
        is_usable = self.lease.is_held and not session.lifecycle.closing
        if is_usable:
            self._take_items(runner)
        # The leader leaves last. Its turn goes to the next item, which this batch could then no longer take.
        leader.waiter.leave()
        leading.leave_queue(session, leader, None)
        if not is_usable:
            session.registry.release_unused(claim_state)
            leader.answer(outcomes.ItemError(self.why_not_begun()))
        return is_usable

    def why_not_begun(self) -> HoldfastError:
        """Return the leader's error for a batch whose lease or runner has ended before the function was called."""
        try:
            self.session.refuse_closed()
        except Misuse as error:
            return error
        if self.is_cancelled:
            return Unavailable(f"{self._address} was acquired, but the batch was cancelled before it could begin")
        return Unavailable(f"{self._address} was acquired, but its lease ended before the batch could begin")

    def _take_items(self, runner: ThreadOrTask) -> None:
        """Take the leader's item, and the oldest others that have the same work."""
        leader = self._leader
        local_queue = leader.local_queue
        if local_queue is None:
            self._items.append(leader)
            return
        now = self.session.runtime.now()
        room = leader.work.max_size - 1
        followers: list[Item] = []
        for caller in local_queue.callers.copy().values():
            if len(followers) == room:
                break
            if isinstance(caller, Item) and caller.work == leader.work and caller.give_to(runner):
                followers.append(caller)
        # Under overload, the queue may have skipped older items when it chose the leader.
        older = [item for item in followers if item.waiter.arrival < leader.waiter.arrival]
        newer = [item for item in followers if item.waiter.arrival > leader.waiter.arrival]
        self._items = [*older, leader, *newer]
        for item in followers:
            item.turn_at = now  # its caller sleeps on, since a wake-up now would only be followed by a second one
            item.waiter.leave()
        local_queue.remove_inside(followers)
        if self.session.hooks:
            for reporter in _reporters_of(followers):
                reporter.stop_counting()

    @property
    def _address(self) -> str:
        return self._leader.claim_state.turnstile.address

    def call_function(self) -> Any:
        """Call the function with the lease, the items and the further arguments."""
        claim_state = self._leader.claim_state
        if isinstance(reporter := claim_state.reporter, ItemReporter):
            reporters = _reporters_of(self._items)
            self._end_trace = reporter.begin_batch(claim_state.claim, claim_state.holder_token, reporters)
        work = self._leader.work
        values = tuple([item.value for item in self._items])
        return work.function(self.lease, values, *work.args, **dict(work.keywords))

    def note_result(self, returned: object) -> None:
        self._results = outcomes.paired(self._address, len(self._items), returned)

    def end(self, error: BaseException | None) -> None:
        """Answer all callers. The lease has been released, and ``error`` is that of the function or of the release."""
        if self._end_trace is not None:
            self._end_trace(self._results if error is None and isinstance(self._results, Misuse) else error)
        items = self._items
        if error is None:
            assert self._results is not None
            answers = outcomes.after_return(self._address, len(items), self._results)
        else:
            answers = outcomes.after_error(self._address, len(items), self._as_loss(error), self._results)
        is_unheard = error is not None and all(item.is_abandoned for item in items)
        for item, answer in zip(items, answers, strict=True):
            item.answer(answer)
        if is_unheard and isinstance(error, Exception):
            log.error("a batch under %s has failed after all its callers had left", self._address, exc_info=error)

    def _as_loss(self, error: BaseException) -> BaseException:
        """Return `LeaseLost` in place of the cancellation by which a closing client ends its background tasks."""
        if isinstance(error, Exception) or self.lease.state != "LOST":
            return error
        return LeaseLost(lost_message(self._leader.claim_state))


def _reporters_of(items: list[Item]) -> list[ItemReporter]:
    return [reporter for item in items if isinstance(reporter := item.claim_state.reporter, ItemReporter)]
