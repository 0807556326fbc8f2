"""Follows changes of shared state, such as a group's members or an election's leader.

A signal only prompts the client to read the state again. The client also polls, so a lost signal only costs time.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

from ... import model
from ..._runtime.interface import Runtime
from ..._util.messages import get_logger
from ...errors import HoldfastError, LeaseLost, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ...model import NEVER_S, Signal, Turnstile
from ..session import Session
from .listing import WatchedClaims

log = get_logger("holdfast.watch")

LOOK_S = 5.0
"""The longest time between two looks."""

RETRY_S = 1.0
"""How long a watch in the background rests after an error."""


def check_in_s(runtime: Runtime, end_s: float) -> float:
    """Return how long to wait before the next look, if the first lease ends in ``end_s``."""
    # The jitter keeps clients from polling at the same moment.
    return max(0.02, min(LOOK_S, end_s + 0.005)) + runtime.random() * 0.02


type ReadState[T] = Callable[[], Awaitable[tuple[T, float]]]
"""Reads the state, and also returns when to read it again at the latest: an expiry sends no signal."""


class ChangeSource[T_co](Protocol):
    """Something whose changes can be awaited one by one."""

    async def next_change(self, until: float) -> tuple[T_co] | None: ...

    async def stop(self) -> None: ...


class Watch[T]:
    """Reports the changes of what ``read`` returns. It may skip states, but always reports the latest.

    It reads about every `LOOK_S`, and whenever a claim enters or leaves ``turnstile``. The state ``ignores`` is never
    reported, which saves the second look of a caller that would only ask again.
    """

    def __init__(self, session: Session, turnstile: Turnstile, read: ReadState[T], *, ignores: T | None = None) -> None:
        self._session = session
        self._turnstile = turnstile
        self._read = read
        self._ignored = () if ignores is None else (ignores,)
        self.claims = WatchedClaims(session, turnstile)  # for ``read`` to use
        self.mailbox = session.runtime.mailbox()
        self.look_at = 0.0
        self.has_ended = False
        self._watching = False
        self._was_read = False
        self._last: T | None = None
        self._changes_to_skip = 0
        self._signal_gaps = 0  # those of the session when the last look began

    def skip(self, changes: int) -> None:
        """Sleep through so many enters and leaves after this look. ``read`` may call this if the engine `Tallies`."""
        self._changes_to_skip = changes

    async def look(self) -> T:
        """Read and return the state. Raises `Unavailable`, or `Misuse` once the client is closed."""
        self._session.refuse_closed()
        if not self._watching and self._turnstile.announces:
            await self._session.watch(self._turnstile, self.mailbox)
            self._watching = True
        self._changes_to_skip = 0
        self._signal_gaps = self._session.signal_gaps
        state, end_s = await self._read()
        runtime = self._session.runtime
        self.look_at = runtime.now() + check_in_s(runtime, end_s)
        return state

    async def next_change(self, until: float = NEVER_S) -> tuple[T] | None:
        """Return the next state as ``(value,)``, or None at ``until`` or after `end`. The first call returns at once.

        If the engine is unreachable, retry until then, and raise `Unavailable`. Permanent errors are raised at once.
        """
        runtime = self._session.runtime
        last_error: HoldfastError | None = None
        while not self.has_ended:
            if runtime.now() < self.claims.rest_until:
                await self._rest(min(until, self.look_at, self.claims.rest_until))
                if self.has_ended:
                    break
            is_last = runtime.now() >= until  # even if signals keep coming
            try:
                state = await self.look()
            except HoldfastError as error:
                if not self._may_pass(error):
                    raise
                if last_error is None:
                    log.warning("could not check %s for changes (%s); will try again", self._turnstile.address, error)
                last_error = error
                self._changes_to_skip = 0
                self.look_at = runtime.now() + 0.5 + runtime.random() / 2
            else:
                last_error = None
                if not self._was_read or state != self._last:
                    self._was_read = True
                    self._last = state
                    if state not in self._ignored:
                        return (state,)
            was_signalled = await self._wait(min(until, self.look_at))
            has_timed_out = not was_signalled and runtime.now() >= until
            if has_timed_out or is_last:
                if last_error is not None:
                    raise last_error
                return None
        return None

    async def next_or_rest(self, warn: Callable[[HoldfastError], object]) -> tuple[T] | None:
        """Do as `next_change` does, for background work. After an error, ``warn``, rest, and return None."""
        try:
            return await self.next_change()
        except HoldfastError as error:
            if not self._session.lifecycle.closing:
                warn(error)
                await self._session.runtime.sleep(RETRY_S)
            return None

    def _may_pass(self, error: HoldfastError) -> bool:
        """Return whether a later read may succeed."""
        if isinstance(error, (Unavailable, OutcomeUnknown)):
            return True
        return self._was_read and not isinstance(error, (Misuse, Unsupported, LeaseLost))

    async def _rest(self, until: float) -> None:
        """Let signals gather, so that one listing answers them all."""
        session = self._session
        while session.runtime.now() < until and not self.has_ended and not session.lifecycle.closing:
            await self._wait(until)

    async def _wait(self, until: float) -> bool:
        """Wait for a signal, and return False if ``until`` passes first."""
        runtime = self._session.runtime
        while (signal := await runtime.wait_signal(self.mailbox, until)) is not None:
            is_counted = signal.kind == model.CHANGED and self._signal_gaps == self._session.signal_gaps
            if not is_counted or self._changes_to_skip <= 0:
                break
            self._changes_to_skip -= 1
        else:
            return False
        self.claims.invalidate()
        while await runtime.wait_signal(self.mailbox, runtime.now()) is not None:
            pass
        return True

    def end(self) -> None:
        """End this watch. Threads that wait for its next change return."""
        self.has_ended = True
        self.mailbox.post(Signal(model.NUDGE))

    async def stop(self) -> None:
        """Unsubscribe from the turnstile's signals."""
        if self._watching:
            self._watching = False
            await self._session.unwatch(self._turnstile, self.mailbox)


class BackgroundWatch(Watch[object]):
    """A watch that goes on reading by itself, until `end` is called or the client is closed."""

    async def begin(self) -> None:
        """Read for the first time. Raises `Unavailable` if that fails."""
        try:
            await self.next_change(self._session.runtime.now())
            self._session.runtime.spawn(self._keep(), "holdfast-health")
        except BaseException:
            await self.stop()
            raise

    async def _keep(self) -> None:
        warn = partial(log.warning, "cannot list the members of %s, will try again: %s", self._turnstile.address)
        try:
            while not self.has_ended and not self._session.lifecycle.closing:
                await self.next_or_rest(warn)
        finally:
            await self.stop()
