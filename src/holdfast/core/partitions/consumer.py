"""The consumer loop of `Share.run` and `Partitions.running`, which calls a step for each owned partition in turn.

The loop neither acquires nor releases. It marks the partition on which a step runs, and the member's loop in `share`
keeps that partition until the step has ended. All other partitions can move meanwhile.
"""

import inspect
from collections import defaultdict
from collections.abc import Callable
from contextvars import ContextVar

from ..._insides import executor_calls
from ..._insides.interruptions import raise_handlers_exit
from ..._insides.threads_and_tasks import running_asyncio_task
from ..._util.messages import get_logger
from ..._util.pauses import GrowingPause
from ..._util.wrappers import mismatch_with_api
from ...errors import LeaseLost, Misuse, OutcomeUnknown, StaleToken, Unavailable, shown, unrefused_tokens
from ...model import NEVER_S
from ..listeners import nudge
from ..locks.lease import LeaseBase
from ..session import Session
from ..supervision import PAUSE, is_cancellation, split_error
from .held import HeldPartition, StepCall
from .retries import PartitionRetries

log = get_logger("holdfast.partitions")


PAUSE_S = 0.1
"""The pause after a round without work. It also limits the time in which a round begins retries."""

RETRY = GrowingPause(0.2, 2.0)
"""How long a partition is skipped after an outage or a refusal. The other partitions go on meanwhile."""

LOG_EVERY_S = 30.0
"""The least time between two warnings of the same kind."""

_enclosing_call: ContextVar[StepCall | None] = ContextVar("holdfast_step", default=None)
"""The call of a step that runs in this context, or has started the running task."""


def _unsuitable(step: object, *, on_tasks: bool) -> Misuse:
    if on_tasks:
        return Misuse(
            f"the step {shown(step)} is not an async function: define it with async def; a blocking step needs "
            "partitions of holdfast.connect()"
        )
    return Misuse(f"the step {shown(step)} is async, which a blocking client cannot run: use holdfast.aio")


def check_step(step: Callable[..., object], *, on_tasks: bool) -> None:
    """Raise `Misuse` unless ``step`` suits the API. A member without partitions would learn that only much later."""
    mismatch = mismatch_with_api(step, on_tasks=on_tasks)
    if mismatch == "no function":
        raise Misuse(f"a step must be a function that takes a partition's lease, without yield, not {shown(step)}")
    if mismatch is not None:
        raise _unsuitable(step, on_tasks=on_tasks)


class _Failures:
    """The failed steps of one kind, of which only one in `LOG_EVERY_S` is logged."""

    def __init__(self) -> None:
        self.count = 0
        self._logged_at = -NEVER_S

    def add(self, now: float) -> bool:
        """Count a failure, and return whether to log it."""
        self.count += 1
        is_due = now >= self._logged_at + LOG_EVERY_S
        if is_due:
            self._logged_at = now
        return is_due


class Consumer[L: LeaseBase]:
    """One call of `Share.run`. ``held`` is the member's own dictionary, which its loop changes at any time.

    A consumer that ``survives_errors`` retries a partition after any error of its step, as `Partitions.running` does.
    """

    def __init__(
        self,
        session: Session,
        step: Callable[[L], object],
        *,
        on_tasks: bool,
        survives_errors: bool,
        held: dict[int, HeldPartition[L]],
        is_leaving: Callable[[], bool],
        wake_member: Callable[[], None],
    ) -> None:
        self._session = session
        self._runtime = session.runtime
        self._step = step
        self._on_tasks = on_tasks
        self._survives_errors = survives_errors
        self._held = held
        self._is_leaving = is_leaving
        self._wake_member = wake_member
        self._thread_or_task = self._runtime.thread_or_task()
        self._mailbox = self._runtime.mailbox()
        self._current: tuple[HeldPartition[L], StepCall] | None = None
        self._retries = PartitionRetries()
        self._outages = _Failures()
        self._refusals = _Failures()
        self._errors: defaultdict[int, _Failures] = defaultdict(_Failures)  # by partition, so that none hides another's
        self.has_refused_step = False
        """Whether `run` has ended because the step turned out not to suit the API."""

    async def run(self) -> None:
        """Call steps until the member leaves or the client closes. Raises the errors of a step that are its own."""
        try:
            while not self._must_end():
                if not await self._run_round():
                    await self._pause()
        finally:
            self._end_call()  # a KeyboardInterrupt may have cut the first attempt short

    def wake(self) -> None:
        """End a pause. Any thread or signal handler may call this."""
        nudge([self._mailbox])

    def waits_for_caller(self) -> bool:
        """Return whether the loop cannot go on while the calling code waits."""
        caller = self._runtime.thread_or_task()
        # A blocking wait stops the whole thread, also if a step has started an event loop in it.
        if caller is self._thread_or_task or (self._runtime.blocks and caller.thread is self._thread_or_task.thread):
            return True
        current = self._current
        return current is not None and current[1] is _enclosing_call.get()

    def _must_end(self) -> bool:
        return self._is_leaving() or self._session.lifecycle.closing

    async def _pause(self) -> None:
        if not self._must_end():
            await self._session.wait_idle(self._mailbox, self._runtime.now() + PAUSE_S)

    async def _run_round(self) -> bool:
        """Give each healthy partition one turn, and retry some failing ones. Return whether any has reported work."""
        has_worked = False
        for held in list(self._held.values()):
            if self._must_end():
                break
            if not self._retries.is_failing(held.partition):
                has_worked |= await self._take_turn(held)
        if not has_worked or self._runtime.now() >= self._retries.give_way_until:
            has_worked |= await self._retry_due()
        return has_worked

    async def _retry_due(self) -> bool:
        """Retry the failing partitions that are due, for about `PAUSE_S`. Return whether any has reported work."""
        has_worked = False
        lost_s = 0.0
        began_at = self._runtime.now()
        for held in self._retries.due(list(self._held.values()), began_at):
            turn_at = self._runtime.now()
            if self._must_end() or turn_at >= began_at + PAUSE_S:
                break
            has_worked |= await self._take_turn(held)
            if self._retries.is_failing(held.partition):
                lost_s += self._runtime.now() - turn_at
        self._retries.note_time_lost(lost_s, self._runtime.now())
        return has_worked

    async def _take_turn(self, held: HeldPartition[L]) -> bool:
        """Call the step for one partition, and deal with its error. Return whether it has reported work."""
        has_worked = False
        try:
            # A step that an earlier `run` has left running in an executor still has its partition.
            if not held.is_in_step:
                has_worked = await self._try_step(held)
        except BaseException as error:
            if self._is_interruption(error):
                raise
            if not self._survives_errors:
                self._log_end(held, error)
                raise
            self._log_error(held, error)
            self._back_off(held, PAUSE)
        if self._on_tasks:  # steps that never suspend would keep the renewer and the member's loop from running
            await self._runtime.sleep(0.0)
        return has_worked

    def _is_interruption(self, error: BaseException) -> bool:
        """Return whether ``error`` is meant to end this loop or the program, and so is no failure of the step."""
        if isinstance(error, KeyboardInterrupt | GeneratorExit):
            return True
        if self._survives_errors:  # no caller gets the error
            raise_handlers_exit(error)
        elif isinstance(error, SystemExit):
            return True
        cancellation, _ = split_error(error, is_cancellation)
        if cancellation is None or not self._on_tasks:
            return False
        # On asyncio, a step also raises `CancelledError` if it awaits another task that was cancelled.
        task = running_asyncio_task()
        return task is None or task.cancelling() > 0

    async def _try_step(self, held: HeldPartition[L]) -> bool:
        """Call the step, and survive a refusal or an outage. Return whether it has reported work."""
        has_worked = False
        is_outage = False
        try:
            has_worked = await self._call_if_usable(held)
        except* (LeaseLost, StaleToken) as refusals:
            held.is_refused = True
            self._wake_member()
            self._log_refusal(held, refusals.exceptions[0])
        except* (Unavailable, OutcomeUnknown) as outages:
            is_outage = True
            self._log_outage(held, outages.exceptions[0])

        if is_outage or held.is_refused:
            self._back_off(held, RETRY)
        else:
            self._retries.note_success(held.partition)
        return has_worked

    def _back_off(self, held: HeldPartition[L], pause: GrowingPause) -> None:
        self._retries.note_failure(held.partition, pause, self._runtime.now(), self._runtime.random())

    async def _call_if_usable(self, held: HeldPartition[L]) -> bool:
        call = StepCall()
        self._current = held, call
        try:
            # This marks the partition, and then reads whether it is revoked or the client is closing. The member's loop
            # and a closing client set their flag, and then read the mark. So either they keep the partition, or no step
            # begins.
            held.step_call = call
            held.claim_state.users.add(call.user)
            if self._must_end() or not held.is_usable(self._runtime.now()):
                return False
            return await self._call_step(held, call)
        finally:
            self._end_call()

    async def _call_step(self, held: HeldPartition[L], call: StepCall) -> bool:
        outer_call = _enclosing_call.get()
        try:
            _enclosing_call.set(call)
            unrefused_tokens[call] = held.claim_state.token
            watch = executor_calls.watch() if self._on_tasks else None
            result = self._step(held.lease)
            # Only its result shows whether a lambda is async.
            if inspect.isawaitable(result) != self._on_tasks:
                if inspect.iscoroutine(result):
                    result.close()
                self.has_refused_step = True
                raise _unsuitable(self._step, on_tasks=self._on_tasks)
            if inspect.isawaitable(result):
                try:
                    result = await result
                finally:
                    # A call that the step's own timeout has given up may hang, and must not keep the partition.
                    if watch is not None:
                        call.left_running = watch.cut_off()
            return bool(result)
        finally:
            if unrefused_tokens.pop(call, None) is None:  # the step may have caught the refusal
                held.is_refused = True
            _enclosing_call.set(outer_call)

    def _end_call(self) -> None:
        """Let the current step's partition move, once the step's calls in an executor have ended too."""
        if self._current is None:
            return
        held, call = self._current
        call.has_returned = True
        if call.done():
            held.claim_state.users.discard(call.user)
        for left_running in call.left_running:
            left_running.add_done_callback(lambda _: self._wake_member())
        # The member's loop revokes before it reads the mark. So if this finds no revocation, that loop finds no mark.
        if held.is_revoked or held.is_refused:
            self._wake_member()
        self._current = None

    def _log_refusal(self, held: HeldPartition[L], error: Exception) -> None:
        if not self._session.lifecycle.closing and self._refusals.add(self._runtime.now()):
            log.warning(
                "a step on %s was refused, so the partition is acquired again if it is still assigned to this process "
                "(refusal %d of this run): %s",
                held.claim_state.turnstile.address,
                self._refusals.count,
                error,
            )

    def _log_outage(self, held: HeldPartition[L], error: Exception) -> None:
        if not self._session.lifecycle.closing and self._outages.add(self._runtime.now()):
            log.warning(
                "a step on %s has failed in an outage, and will be retried (failure %d of this run): %s",
                held.claim_state.turnstile.address,
                self._outages.count,
                error,
            )

    def _log_error(self, held: HeldPartition[L], error: BaseException) -> None:
        is_closed = self._session.lifecycle.closing and isinstance(error, Misuse)
        errors = self._errors[held.partition]
        if not is_closed and errors.add(self._runtime.now()):
            log.error(
                "a step on %s has raised an error, and will be retried (error %d of this partition)",
                held.claim_state.turnstile.address,
                errors.count,
                exc_info=error,
            )

    def _log_end(self, held: HeldPartition[L], error: BaseException) -> None:
        """Log the error that ends `run`, since nobody may be awaiting the task that gets it."""
        if not self._session.lifecycle.closing and not self.has_refused_step:
            log.error(
                "a step on %s has ended run() with an error, so this process gives up its partitions",
                held.claim_state.turnstile.address,
                exc_info=error,
            )
