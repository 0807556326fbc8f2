"""Classes that follow changes of shared state on the server, such as a group's members or an election's leader.

A notification from the server only prompts the client to read the state again. The client also polls. So if a
notification is lost, the change is noticed later, but it is not missed.
"""

from __future__ import annotations

from typing import Generic, Protocol, TypeVar

from ... import model
from ...errors import HoldfastError, LeaseLost, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ...messages import get_logger
from ...model import NEVER_S, Signal, Turnstile
from ...runtime import Runtime
from ..session import Session

T_co = TypeVar("T_co", covariant=True)
T = TypeVar("T")

log = get_logger("holdfast.watch")

LOOK_S = 5.0
"""The maximum number of seconds between two polls of watched data, such as a group's member list. Polling catches
changes whose notification was lost.
"""


def check_in_s(runtime: Runtime, end_s: float) -> float:
    # Add random jitter, so that the clients that watch the same state do not all poll the server at the same moment.
    return max(0.02, min(LOOK_S, end_s + 0.005)) + runtime.random() * 0.02


class ReadState(Protocol[T_co]):
    """The type of a callback that reads some shared state from the server, for example who leads an election."""

    # The callback returns the state, and the number of seconds after which to read it again. That is when the state
    # could change without a notification, for example because the leader's lease expires.

    async def __call__(self) -> tuple[T_co, float]: ...


class ChangeSource(Protocol[T_co]):
    """The interface of objects that watch some shared state, such as who leads an election. Each call of `next_change`
    waits for the next change of that state.
    """

    async def next_change(self, until: float) -> tuple[T_co] | None: ...

    async def stop(self) -> None: ...


class Watch(Generic[T]):
    """A watcher that reports changes of some shared state, such as the leader of an election.

    It always reports the latest state, but may skip intermediate ones. ``read`` is the function that fetches the state.
    ``turnstile`` identifies a queue on the server, such as the election's candidates. The watcher calls ``read``
    whenever a client joins or leaves that queue, and also about every 5 seconds.
    """

    def __init__(self, session: Session, turnstile: Turnstile, read: ReadState[T]) -> None:
        self._session = session
        self._turnstile = turnstile
        self._read = read
        self.mailbox = session.runtime.mailbox()
        self.look_at = 0.0
        self._ended = False
        self._watching = False
        self._was_read = False
        self._last: T | None = None

    async def look(self) -> T:
        """Read the current value of the shared state that is being watched, such as the leader of
        an election, and return it.

        Raises `Unavailable` if the server cannot be reached, and `Misuse` once the client is closed.
        """
        self._session.refuse_closed()
        if not self._watching and self._turnstile.announces:
            await self._session.watch(self._turnstile, self.mailbox)
            self._watching = True
        found, end_s = await self._read()
        runtime = self._session.runtime
        self.look_at = runtime.now() + check_in_s(runtime, end_s)
        return found

    async def next_change(self, until: float = NEVER_S) -> tuple[T] | None:
        """Wait until the watched state changes, and return the new state as a one-element tuple.

        The first call returns the current state at once. Return None if nothing has changed by the deadline
        ``until``, or if `end` is called.

        If the engine cannot be reached, keep retrying until the deadline, and then raise `Unavailable`. Permanent
        errors are raised immediately.
        """
        runtime = self._session.runtime
        last_error: HoldfastError | None = None
        while not self._ended:
            try:
                found = await self.look()
            except HoldfastError as error:
                if not self._may_pass(error):
                    raise
                if last_error is None:
                    log.warning(
                        "could not check %s for changes (%s); will try again",
                        self._turnstile.address,
                        error,
                    )
                last_error = error
                self.look_at = runtime.now() + 0.5 + runtime.random() / 2
            else:
                last_error = None
                if not self._was_read or found != self._last:
                    self._was_read, self._last = True, found
                    return (found,)
            if not await self._wait(min(until, self.look_at)) and runtime.now() >= until:
                if last_error is not None:
                    raise last_error
                return None
        return None

    def _may_pass(self, error: HoldfastError) -> bool:
        return isinstance(error, (Unavailable, OutcomeUnknown)) or (
            self._was_read and not isinstance(error, (Misuse, Unsupported, LeaseLost))
        )

    async def _wait(self, until: float) -> bool:
        """Wait until the engine reports that the watched state may have changed. Return False if the
        deadline ``until`` passes first.
        """
        runtime = self._session.runtime
        if await runtime.wait_signal(self.mailbox, until) is None:
            return False
        while await runtime.wait_signal(self.mailbox, runtime.now()) is not None:
            pass
        return True

    @property
    def has_ended(self) -> bool:
        """Whether this watch has been asked to stop reporting changes."""
        return self._ended

    def end(self) -> None:
        """End this watch. Threads that wait for its next change return."""
        self._ended = True
        self.mailbox.post(Signal(model.NUDGE))

    async def stop(self) -> None:
        """Stop watching: unsubscribe from the server's notifications about changes of the watched state."""
        if self._watching:
            self._watching = False
            await self._session.unwatch(self._turnstile, self.mailbox)
