"""Counts a client's callers that wait for each lock, and refuses those beyond their ``max_waiters``. No I/O.

A call with a bound is listed from its beginning. A call without one is listed only while it sleeps, so that a free lock
costs it nothing. A listed call is taken to be a waiter in two cases:

- It is *blocked*: the engine has said that the lock has no room for it. Later calls queue behind it, so they wait too.
  But a call that polls is in no queue, and does not count against a lighter call, for which there may be room.
- More calls are under way than the lock could admit together, even if it were free.

Other calls may find room, so they go on. If they turn out to be waiters, the newest are woken and refused after all.

A refusal is quick, but the caller's next request is not free. If all refused callers came back after a second, their
requests could use up the processor, and the holder would hardly run. So a refusal says when to come back, by the size
of the lock's `_Backlog`. The measured rate of acquisitions is no guide to that: it is lowest during the burst itself.
"""

import itertools
import math
from collections.abc import Awaitable, Callable

from .. import model
from .._insides.threads_and_tasks import ThreadOrTask
from .._runtime.interface import Mailbox
from ..errors import TooManyWaiters
from ..model import UNBOUNDED, Signal, Turnstile

RETRIES_PER_S = 50
"""For so many callers in the backlog, the retries are spread over one more second.

If this is too low, the lock is idle now and then. If it is too high, the first retries saturate a slow process again.
"""

LONGEST_RETRY_S = 30

MOST_BACKLOGS = 1000
"""How many backlogs a session keeps. Beyond that, it forgets the older half."""

_GOLDEN_RATIO = (1 + math.sqrt(5)) / 2

_arrivals = itertools.count()


class _Backlog:
    """An estimate of how many refused callers still want one lock. A refusal adds one, and a freed place removes one.

    A caller that is refused twice counts twice. So the delays grow until a retry is as likely to find a place as to be
    refused, whatever a request costs. Threads may lose each other's updates, which only blurs the estimate.
    """

    __slots__ = ("callers", "ends_at")

    def __init__(self) -> None:
        self.callers = 0
        self.ends_at = -math.inf
        """When the last refused caller is due. If nobody is refused until then, the rush is over."""

    def add_caller(self, now: float) -> float:
        """Count a refused caller, and return the longest delay that it may be given, in seconds."""
        ahead = self.callers if now <= self.ends_at else 0
        self.callers = min(ahead + 1, (LONGEST_RETRY_S - 1) * RETRIES_PER_S)
        longest_s = 1 + ahead / RETRIES_PER_S
        self.ends_at = now + longest_s
        return longest_s


class _Line:
    """The listed calls for one lock, or for one side of a read-write lock, the oldest first."""

    __slots__ = ("blocked", "calls", "least_weight", "most_polled_weight", "sleepers")

    def __init__(self, weight: int) -> None:
        self.calls: dict[ThreadOrTask, ListedCall] = {}
        self.blocked: set[ListedCall] = set()
        self.sleepers: set[ListedCall] = set()
        """The calls that have begun to sleep, and are not refused. This stays small while a burst fills `calls`."""
        self.least_weight = weight
        self.most_polled_weight = 0
        """The weight of the heaviest call that has polled. Only a lighter call can overtake a blocked one."""

    def count_waiters(self, capacity: int, newcomer: ListedCall) -> int:
        """Return how many of the calls ahead of ``newcomer`` have to wait."""
        is_listed = self.calls.get(newcomer.thread_or_task) is newcomer
        ahead = len(self.calls) - is_listed
        room = capacity // (self.least_weight or 1)
        if ahead < newcomer.max_waiters or (ahead <= room and not self.blocked):
            return 0  # too few to matter. A burst of readers must not copy the list once for each.
        calls = [*self.calls.values()]
        if is_listed and newcomer in calls:  # other threads may have come since
            del calls[calls.index(newcomer) :]
        is_any_blocked = bool(self.blocked)
        if newcomer.weight < self.most_polled_weight:
            calls = [call for call in calls if not newcomer.may_overtake(call)]
            is_any_blocked = any(call.is_blocked for call in calls)
        if not is_any_blocked:
            return len(calls) - room
        # The oldest calls may have been admitted, with the answer still under way.
        hopeful = 0
        for call in calls:
            if hopeful == room or call.is_stopped:
                break
            hopeful += 1
        return len(calls) - hopeful

    def refuse_excess(self) -> None:
        """Wake and refuse each call that has turned out to wait behind too many others."""
        ahead = 0
        for call in sorted(self.sleepers.copy(), key=lambda call: call.arrival):
            if call.is_excess or not call.is_stopped or self._may_find_room(call):
                continue
            if ahead < call.max_waiters:
                ahead += 1
                continue
            call.is_excess = True
            self.sleepers.discard(call)
            mailbox = call.mailbox  # read once, since the call's own thread clears it when it wakes
            if mailbox is not None:
                mailbox.post(Signal(model.NUDGE))

    def _may_find_room(self, call: ListedCall) -> bool:
        """Return whether a call has yet to ask the engine, and may overtake all that are blocked."""
        if call.is_blocked or call.weight >= self.most_polled_weight:
            return False
        return all(map(call.may_overtake, self.blocked.copy()))


class Waiters:
    """The lines of one session. A lock has a line only while a call is listed in it."""

    # Threads share this object without a mutex: a signal handler may wait for a lock while the code that it has
    # interrupted has the mutex, and the waiters ahead of the handler could then never leave.

    def __init__(self, thread_or_task: Callable[[], ThreadOrTask], now: Callable[[], float]) -> None:
        self.thread_or_task = thread_or_task
        self.now = now
        self.lines: dict[tuple[str, bool], _Line] = {}
        self.backlogs: dict[tuple[str, bool], _Backlog] = {}
        """A backlog outlives its line: a short line is often empty for a moment, even in a rush."""

    def backlog_of(self, key: tuple[str, bool]) -> _Backlog:
        """Return the backlog of a line, and create it if there is none."""
        if backlog := self.backlogs.get(key):
            return backlog
        if len(self.backlogs) >= MOST_BACKLOGS:
            for old_key in [*self.backlogs][: MOST_BACKLOGS // 2]:
                self.backlogs.pop(old_key, None)
        return self.backlogs.setdefault(key, _Backlog())

    async def count_during[T](
        self,
        sleep: Callable[[ListedCall], Awaitable[T]],
        turnstile: Turnstile,
        weight: int,
        mailbox: Mailbox,
        *,
        is_blocked: bool,
        polls: bool = False,
        thread_or_task: ThreadOrTask | None = None,
    ) -> T:
        """Count the caller during ``sleep``, which has to call `ListedCall.raise_if_excess` before each of its waits.

        A caller that is not ``is_blocked`` only waits for its turn to ask the engine. One that ``polls`` is not
        in the engine's queue. ``thread_or_task`` is the caller's, if it has looked that up already.
        """
        line = self.lines.get((turnstile.address, weight == UNBOUNDED))
        # A call with a bound, for example.
        listed = None if line is None else line.calls.get(thread_or_task or self.thread_or_task())
        waiter = listed or ListedCall(self, turnstile, weight, None, thread_or_task)
        try:
            if listed is None:
                waiter.join()
            waiter.note_sleep(mailbox, is_blocked=is_blocked, polls=polls)
            return await sleep(waiter)
        finally:
            waiter.mailbox = None
            try:
                if listed is None:
                    waiter.leave()
            except BaseException:  # an interrupt must not leave the call listed for ever
                waiter.leave()
                raise


class ListedCall:
    """One call for a lock, which is listed from `join` until `leave`."""

    __slots__ = (
        "_key", "_lines", "_turnstile", "_waiters",
        "arrival", "is_blocked", "is_excess", "mailbox", "max_waiters", "polls", "thread_or_task", "weight",
    )  # fmt: skip

    def __init__(
        self,
        waiters: Waiters,
        turnstile: Turnstile,
        weight: int,
        max_waiters: int | None = None,
        thread_or_task: ThreadOrTask | None = None,
    ) -> None:
        self._waiters = waiters
        self._lines = waiters.lines
        self._turnstile = turnstile
        self.weight = weight
        is_writer = weight == UNBOUNDED
        self._key = (turnstile.address, is_writer)
        self.thread_or_task = thread_or_task or waiters.thread_or_task()
        self.arrival = next(_arrivals)
        self.max_waiters = max_waiters or math.inf
        self.is_blocked = False
        self.polls = False
        self.is_excess = False
        self.mailbox: Mailbox | None = None
        """What the call sleeps on, while it does."""

    @property
    def is_stopped(self) -> bool:
        """Whether the call certainly waits if any call of its line is blocked."""
        return self.is_blocked or self.mailbox is not None

    def may_overtake(self, blocked: ListedCall) -> bool:
        """Return whether this call may be admitted while ``blocked`` goes on waiting."""
        return blocked.polls and self.weight < blocked.weight

    def join(self) -> ListedCall:
        """List this call and return it. If its thread or task is listed already, return that entry instead."""
        while True:
            line = self._lines.get(self._key) or self._lines.setdefault(self._key, _Line(self.weight))
            line.least_weight = min(line.least_weight, self.weight)
            listed = line.calls.setdefault(self.thread_or_task, self)
            if self._lines.get(self._key) is line:  # or else another thread has just dropped the line as empty
                return listed

    def leave(self) -> None:
        """Undo `join`, however far that has come. Doing this twice does no harm."""
        lines = self._lines
        line = lines.get(self._key)
        if line is None:
            return
        line.blocked.discard(self)
        line.sleepers.discard(self)
        if line.calls.get(self.thread_or_task) is self:
            line.calls.pop(self.thread_or_task, None)  # a batch's thread may be removing the same call
            if self._waiters.backlogs:
                self._note_freed_place()
        # Python switches threads only at a call or a loop, so nobody joins between this test and the removal.
        if not line.calls and self._key in lines and lines[self._key] is line:
            lines.pop(self._key, None)

    def _note_freed_place(self) -> None:
        backlog = self._waiters.backlogs.get(self._key)
        if backlog is None or self.is_excess:  # a call that is refused after all has had no place
            return
        callers = backlog.callers  # read once, so that two threads cannot take it below 0
        if callers > 1:
            backlog.callers = callers - 1
        else:
            self._waiters.backlogs.pop(self._key, None)

    def is_refused(self) -> bool:
        """Return whether too many calls wait ahead of this one.

        A call that may wait joins first. So of two threads that come together, the second counts the first.
        """
        line = self._lines.get(self._key)
        if line is None or len(line.calls) < self.max_waiters:
            return False
        return line.count_waiters(self._turnstile.capacity, self) >= self.max_waiters

    def note_sleep(self, mailbox: Mailbox, *, is_blocked: bool, polls: bool = False) -> None:
        """Record that this call sleeps on ``mailbox``, and refuse the calls that are now known to be too many."""
        self.mailbox = mailbox
        line = self._lines.get(self._key)
        if line is None:
            return
        self.polls = polls
        if polls:
            line.most_polled_weight = max(line.most_polled_weight, self.weight)
        line.sleepers.add(self)
        if is_blocked:
            self.is_blocked = True
            line.blocked.add(self)
        if line.blocked and len(line.sleepers) > self.max_waiters:
            line.refuse_excess()

    def raise_if_excess(self) -> None:
        if self.is_excess:
            raise self.error()

    def error(self) -> TooManyWaiters:
        """Add this call to the backlog, and return its refusal."""
        # With an equals sign, the message would be searched for passwords, which is a large part of a refusal's cost.
        error = TooManyWaiters(
            f"{self._turnstile.address} was not acquired: this client already has max_waiters ({self.max_waiters}) "
            "callers waiting for it; try again later"
        )
        longest_s = self._waiters.backlog_of(self._key).add_caller(self._waiters.now())
        # The multiples of the golden ratio spread neighbours more evenly than random numbers do.
        jitter = (self.arrival * _GOLDEN_RATIO) % 1
        error.retry_after_s = longest_s * (1 - jitter / 2)
        return error
