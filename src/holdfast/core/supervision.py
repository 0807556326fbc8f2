"""What leaders' jobs and partitions' consumers share: application code that runs in the background until a stop."""

from __future__ import annotations  # noqa: TID253

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from .._runtime.interface import Mailbox
from .._util import forks
from .._util.pauses import GrowingPause
from .._util.wrappers import class_names
from ..model import NEVER_S
from .claim_state import ClaimState
from .listeners import LeftRunning, nudge
from .renewal.renewer import Renewer
from .session import Session

if TYPE_CHECKING:
    from concurrent.futures import Future

LONGEST_PAUSE_S = 30.0

PAUSE = GrowingPause(1.0, LONGEST_PAUSE_S)
"""The pause before the application's code is called again after a failure."""

WITHDRAW_S = 1.0
"""How long a stop waits for a claim under which no work has begun. In an outage, that claim is withdrawn later."""

SLOW_STOP_S = 5.0
"""A stop warns if the application's code takes longer than this to end."""

RESUME_S = 0.05
"""How often `outwait_calls` makes sure that the renewer runs."""


class WorkSupervisor(ABC):
    """Keeps the application's code running, for the duration of a ``running`` block."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._runtime = session.runtime
        self._is_stopped = False
        self._watchers: list[Mailbox] = []
        """These are nudged at a stop, and whenever a condition of `_wait` may have become true."""

    async def check_engine(self) -> None:
        """Raise `Misuse` if the engine may evict keys. After `start`, that could only be logged."""
        await self._session.refuse_evicting_server()

    @abstractmethod
    def start(self) -> None:
        """Begin the work in the background."""

    async def stop(self) -> None:
        """Tell the work to end, and wait until its leases are released. Only the wait can be interrupted."""
        forks.check()
        if self._session.abandoned:  # the work runs in the parent of this process
            return
        self._is_stopped = True
        nudge(self._watchers)
        await self._end_work()

    @abstractmethod
    async def _end_work(self) -> None:
        """End the work that has begun before `_is_stopped` was set, and wait for it."""

    async def _wait_for_work(self, has_ended: Callable[[], bool], warn: Callable[[float], None]) -> None:
        """Wait without a limit. If that takes long, call ``warn`` with the seconds that have passed."""
        await self._wait(has_ended, SLOW_STOP_S)
        if not has_ended():
            warn(SLOW_STOP_S)
            await self._wait(has_ended)

    def _is_ending(self) -> bool:
        return self._is_stopped or self._session.lifecycle.closing

    async def _pause(self, pause_s: float) -> None:
        await self._wait(self._is_ending, pause_s)

    async def _wait(self, is_over: Callable[[], bool], timeout_s: float = NEVER_S) -> None:
        until = self._runtime.now() + timeout_s
        mailbox = self._runtime.mailbox()
        self._watchers.append(mailbox)
        try:
            while not is_over() and self._runtime.now() < until:
                await self._runtime.wait_signal(mailbox, until)
        finally:
            self._watchers.remove(mailbox)


async def outwait_calls(renewer: Renewer, claim_state: ClaimState, calls: list[Future[Any]]) -> None:
    """Keep a lease until the executor's ``calls`` that cancelled code has left have ended, or the client is closed."""
    runtime = renewer.runtime
    mailbox = runtime.mailbox()
    for call in calls:
        claim_state.users.add(LeftRunning(call))  # so a client that closes does not free the lease
        call.add_done_callback(lambda _: nudge([mailbox]))
    while not all(call.done() for call in calls) and not renewer.lifecycle.closing:
        # `asyncio.run` cancels all tasks, and the renewer may end before or after this one wakes. So this polls.
        renewer.resume()
        try:
            await runtime.wait_signal(mailbox, runtime.now() + RESUME_S)
        except BaseException as error:
            if not is_cancellation(error):  # a cancellation stops no thread, so the wait goes on
                raise


def split_error(
    error: BaseException | None, matches: Callable[[BaseException], bool]
) -> tuple[BaseException | None, BaseException | None]:
    """Return the part of an error, or of a group of errors, that ``matches``, and the rest."""
    if isinstance(error, BaseExceptionGroup):
        return error.split(matches)  # pyright: ignore[reportUnknownVariableType, reportUnknownMemberType]
    return (error, None) if error is not None and matches(error) else (None, error)


def is_cancellation(error: BaseException) -> bool:
    """Return whether asyncio or trio has raised this to cancel a task. The core imports neither."""
    return not isinstance(error, Exception) and not class_names(error).isdisjoint({"CancelledError", "Cancelled"})
