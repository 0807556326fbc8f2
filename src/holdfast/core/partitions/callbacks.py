"""Tells the application of gained and lost partitions, by callbacks or as a stream of events.

A partition goes to its next owner only after the application has finished with it: when ``on_revoked`` returns, or when
it asks for the next event.

Nothing here sends a request or waits for one. So the application hears of a lost lease even while the member's loop
hangs in a request, as it does when the member is cut off.
"""

import inspect
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from contextvars import ContextVar, copy_context
from typing import Any, Literal, NamedTuple
from weakref import WeakSet

from ... import model
from ..._insides import executor_calls
from ..._insides.threads_and_tasks import ThreadOrTask, running_asyncio_task
from ..._util.messages import get_logger
from ...errors import Misuse
from ...model import NEVER_S, Signal
from ..claim_state import ClaimState
from ..listeners import nudge
from ..locks.lease import LeaseBase
from ..renewal.renewer import Renewer
from ..supervision import outwait_calls
from .held import HeldPartition

log = get_logger("holdfast.partitions")


MAX_RUNNING = 64
"""How many callbacks of one member run at the same time, each in a thread or task of its own.

The ``on_revoked`` of a lost lease starts beyond this limit, since the next owner does not wait for it.
"""

SLOW_S = 1.0
"""After this long, a callback no longer counts towards `MAX_RUNNING`, or those that hang would block all others."""

_revoking: ContextVar[HeldPartition[Any] | None] = ContextVar("holdfast_revoking", default=None)
"""The ownership whose ``on_revoked`` runs in this context."""


class PartitionEvent[L: LeaseBase](NamedTuple):
    """An event that tells a process to start (ASSIGNED) or stop (REVOKED) working on one
    partition of a shared workload.

    A partition is revoked when it moves to another process, or when its lease is lost.
    """

    kind: Literal["ASSIGNED", "REVOKED"]
    partition: int
    lease: L


class PartitionCallbacks[L: LeaseBase]:
    """The callbacks or the events of one member.

    Only the member's loop and `run` take the mutex. All other threads, and signal handlers, append to a queue and wake
    these two.
    """

    def __init__(
        self,
        renewer: Renewer,
        name: str,
        on_assigned: Callable[[int, L], Any] | None,
        on_revoked: Callable[[int], Any] | None,
        wake: Callable[[], None],
    ) -> None:
        self._renewer = renewer
        self._runtime = runtime = renewer.runtime
        self._name = name
        self._on_assigned = on_assigned
        self._on_revoked = on_revoked
        self._wake_member = wake
        self._context = copy_context()  # that of the code which joins
        self._mutex = runtime.mutex()
        self._mailbox = runtime.mailbox()
        # The ownerships that are not "done", by partition. Only the first has callbacks, or else its late `on_revoked`
        # would stop the work of the next.
        self._open: dict[int, list[HeldPartition[L]]] = {}
        self._changed: deque[HeldPartition[L]] = deque()
        self._finished: deque[HeldPartition[L]] = deque()  # the application has handled their callback or REVOKED
        self._waiting: OrderedDict[HeldPartition[L], None] = OrderedDict()  # their next callback is due
        # When each callback that counts towards `MAX_RUNNING` began.
        self._running: dict[HeldPartition[L], float] = {}
        self._check_at = NEVER_S  # when a waiting callback can start, even if no other has returned
        self._stream: deque[tuple[HeldPartition[L], PartitionEvent[L]]] | None = None
        self._stream_mailbox = runtime.mailbox()
        self._current: HeldPartition[L] | None = None  # that of the REVOKED which the application is handling
        self._reader: ThreadOrTask | None = None  # the thread or task that has last read an event
        self._reader_left = False
        self._is_leaving = False
        self._closed = False
        self._was_cancelled = False  # `run` was, as happens only if all tasks are
        self.dismissed: WeakSet[ClaimState] = WeakSet()
        """The claims whose work was told to stop while they were still held."""

    async def run(self) -> None:
        """Keep the application informed, until the member has left and no callback is owed."""
        try:
            while not self._closed or (self._open and self._on_revoked is not None):
                await self._runtime.wait_signal(self._mailbox, self._check_at)
                self.advance()
        except BaseException:
            self._was_cancelled = True
            raise

    def add(self, held: HeldPartition[L]) -> None:
        """Tell the application of a new partition."""
        if self._on_revoked is not None:
            # The work runs in threads or tasks that only the application knows, and lasts until `on_revoked` returns.
            held.claim_state.users.add(ThreadOrTask(held))
        with self._mutex:
            ownerships = self._open.setdefault(held.partition, [])
            ownerships.append(held)
        self.advance([held])
        if len(ownerships) > 1:
            log.warning(
                "partition %d of %s is back, but on_assigned has to wait until the partition's earlier callback "
                "has returned; let callbacks start or stop the work, and not do it",
                held.partition,
                self._name,
            )

    def revoking(self) -> HeldPartition[L] | None:
        """Return the ownership whose ``on_revoked`` or REVOKED event the calling code handles, if any."""
        handles_event = self._current is not None and self._reader is self._runtime.thread_or_task()
        held = self._current if handles_event else _revoking.get()
        # A task that a callback has started keeps the variable, and a callback may look at another member's share.
        return held if held is not None and self._is_open(held) else None

    def _is_open(self, held: HeldPartition[L]) -> bool:
        """Return whether an ownership has been added, and is not yet done."""
        return held in self._open.get(held.partition, ())

    def note_end(self, held: HeldPartition[L]) -> None:
        """Have the application told that a lease has ended. Any thread may call this."""
        self._changed.append(held)
        self._wake()

    def leave(self) -> None:
        """Have the application told to give up all partitions. Any thread may call this."""
        # Leaving waits for the loop over `events()`, which would deadlock if that loop is the caller.
        self._reader_left |= self._reader is self._runtime.thread_or_task()
        self._is_leaving = True
        self._note_all()

    def close(self) -> None:
        """End the stream of events, once the member has left."""
        self._closed = True
        self._stream_mailbox.post(Signal(model.NUDGE))
        self._mailbox.post(Signal(model.NUDGE))

    def _note_all(self) -> None:
        for ownerships in list(self._open.values()):
            self._changed.extend(ownerships)
        self._wake()

    def _wake(self) -> None:
        self._wake_member()
        self._mailbox.post(Signal(model.NUDGE))

    def advance(self, changed: Iterable[HeldPartition[L]] = ()) -> None:
        """Take in what has ``changed`` or was queued, and tell the application whatever is due."""
        with self._mutex:
            self._changed.extend(changed)
            while self._finished:
                self._finish(self._finished.popleft())
            while self._changed:
                held = self._changed.popleft()
                # Another thread can report an end even before `add`, which then finds that end by itself.
                if not self._is_open(held):
                    continue
                if self._must_stop(held):
                    self._dismiss(held.claim_state)
                if self._on_assigned is None and self._on_revoked is None:
                    self._advance_events(held)
                else:
                    self._advance_callbacks(held)
            self._start_callbacks()

    def _must_stop(self, held: HeldPartition[L]) -> bool:
        return self._is_leaving or held.is_revoked or bool(held.claim_state.ended)

    def _dismiss(self, claim_state: ClaimState) -> None:
        """End the loops on ``is_held`` and ``wait_lost()``.

        This cannot wait for ``on_revoked`` to begin, or for REVOKED to be read. Such a loop may run in ``on_assigned``
        or in the reader of the events, and would keep the partition for ever.
        """
        if not claim_state.ended and claim_state not in self.dismissed:
            self.dismissed.add(claim_state)
            nudge(claim_state.watchers)

    def _finish(self, held: HeldPartition[L]) -> None:
        self._running.pop(held, None)
        if held.phase == "assigning":
            held.phase = "owned"
            self._changed.append(held)
        elif held.phase == "leaving":
            self._end(held)

    def _end(self, held: HeldPartition[L]) -> None:
        held.phase = "done"
        self._waiting.pop(held, None)
        self._running.pop(held, None)
        ownerships = self._open[held.partition]
        ownerships.remove(held)
        self._changed.extend(ownerships)
        if not ownerships:
            del self._open[held.partition]

    def _advance_events(self, held: HeldPartition[L]) -> None:
        """Put a partition's due events into the stream, if anybody reads one."""
        # An application that leaves from inside its loop over `events()` cannot read any more of them.
        if self._stream is None or self._reader_left:
            if self._must_stop(held):
                self._end(held)
            return
        if held.phase == "new":
            held.phase = "owned"
            self._put(held, "ASSIGNED")
        if held.phase == "owned" and self._must_stop(held):
            held.phase = "leaving"
            self._put(held, "REVOKED")
        if held.is_forced:
            self._end(held)

    def _put(self, held: HeldPartition[L], kind: Literal["ASSIGNED", "REVOKED"]) -> None:
        assert self._stream is not None
        self._stream.append((held, PartitionEvent(kind, held.partition, held.lease)))
        self._stream_mailbox.post(Signal(model.NUDGE))

    def _advance_callbacks(self, held: HeldPartition[L]) -> None:
        """Queue a partition's next callback, if that is due."""
        if held.phase == "new" and self._on_assigned is None:
            held.phase = "owned"
        is_first = self._open[held.partition][0] is held
        if self._needs_nothing_more(held):
            self._end(held)
        elif is_first and (held.phase == "new" or (held.phase == "owned" and self._must_stop(held))):
            self._waiting[held] = None
            if held.claim_state.ended == "lost":
                self._waiting.move_to_end(held, last=False)

    def _needs_nothing_more(self, held: HeldPartition[L]) -> bool:
        """Return whether no further callback has to be started or awaited."""
        if held.phase == "new":  # nobody is told to start on what may be another member's by now
            return held.is_forced or bool(held.claim_state.ended)
        if held.phase == "leaving":
            # An `on_revoked` that has timed out must not keep the partition idle for ever. One that was told late has
            # had no time yet: unless it is awaited, it would stop the work that the next `on_assigned` starts.
            return held.is_forced and not held.is_told_late
        if self._on_revoked is not None:
            return False
        return held.is_forced if held.phase == "assigning" else self._must_stop(held)

    def _start_callbacks(self) -> None:
        now = self._runtime.now()
        if now >= self._check_at:
            self._check_at = NEVER_S
            self._running = {held: at for held, at in self._running.items() if now < at + SLOW_S}
        while self._waiting:
            held = next(iter(self._waiting))
            has_room = len(self._running) < MAX_RUNNING or held.claim_state.ended == "lost"
            if not has_room or not self._try_start(held):
                break
        if self._waiting and self._check_at == NEVER_S:
            self._check_at = min(self._running.values(), default=now) + SLOW_S
            self._mailbox.post(Signal(model.NUDGE))

    def _try_start(self, held: HeldPartition[L]) -> bool:
        """Start a partition's next callback. Return False if no thread is free."""
        is_new = held.phase == "new"
        call = self._call(held, "on_assigned" if is_new else "on_revoked")
        try:
            self._runtime.spawn(call, "holdfast-partition", self._context)
        except RuntimeError as error:
            call.close()
            if not self._running and self._check_at == NEVER_S:
                log.error("cannot run a callback of the partition set %s, will try again: %s", self._name, error)
            return False
        held.phase = "assigning" if is_new else "leaving"
        held.is_told_late = held.is_forced
        del self._waiting[held]
        self._running[held] = self._runtime.now()
        return True

    async def _call(self, held: HeldPartition[L], callback: Literal["on_assigned", "on_revoked"]) -> None:
        thread_or_task = self._runtime.thread_or_task()
        held.claim_state.users.add(thread_or_task)  # so a client that closes does not free the partition
        watch = executor_calls.watch()
        try:
            await self._invoke(held, callback)
        except Exception:
            log.exception(
                "the callback %s for the partition set %s raised an error for partition %d",
                callback,
                self._name,
                held.partition,
            )
        except BaseException:
            if callback == "on_revoked" and self._are_all_tasks_cancelled():
                # The work's own task was cancelled too, and may have left a thread running that nobody can see.
                held.must_expire = True
                held.claim_state.users.add(ThreadOrTask(held.claim_state))  # this user never ends
            raise
        finally:
            if _revoking.get() is held:  # the simulator's tasks share one context
                _revoking.set(None)
            # A callback that its own timeout has ended must give way, since the call that it has given up may hang.
            if watch is not None and (calls := watch.cut_off(is_stopping=self._was_cancelled)):
                await outwait_calls(self._renewer, held.claim_state, calls)
            held.remove_user(thread_or_task)
            self._finished.append(held)
            self._wake()

    async def _invoke(self, held: HeldPartition[L], callback: Literal["on_assigned", "on_revoked"]) -> None:
        if callback == "on_assigned":
            assert self._on_assigned is not None
            result = self._on_assigned(held.partition, held.lease)
        else:
            assert self._on_revoked is not None
            _revoking.set(held)
            result = self._on_revoked(held.partition)
        if inspect.isawaitable(result):
            await result

    def _are_all_tasks_cancelled(self) -> bool:
        """Return whether other code has cancelled the running callback or the member, as `asyncio.run` does."""
        task = running_asyncio_task()
        return task is not None and (self._was_cancelled or task.cancelling() > 0)

    def start_stream(self) -> None:
        """Start the stream with the partitions that are owned already. Raises `Misuse` if there are callbacks."""
        if self._on_assigned is not None or self._on_revoked is not None:
            raise Misuse("join(on_assigned=…, on_revoked=…) and events() cannot be used together; choose one of them")
        if self._stream is None:
            self._stream = deque()
            self._note_all()

    async def read(self, until: float) -> PartitionEvent[L] | None:
        """Mark the last event as handled, and return the next; None if the stream is closed or ``until`` passes."""
        assert self._stream is not None
        reader = self._reader = self._runtime.thread_or_task()
        if self._current is not None:
            self._current.remove_user(reader)
            self._finished.append(self._current)
            self._current = None
            self._wake()
        if self._reader_left:
            return None
        while not self._stream:
            if self._closed or (await self._runtime.wait_signal(self._stream_mailbox, until) is None):
                return None
        held, event = self._stream.popleft()
        held.claim_state.users.add(reader)
        if event.kind == "REVOKED":
            self._current = held
        return event
