"""Joins a partition set and consumes in the background, for the duration of a block of `Partitions.running`."""

from collections.abc import Callable
from contextvars import copy_context
from typing import override

from ..._util.messages import get_logger
from ...errors import Misuse, OutcomeUnknown, Unavailable
from ..listeners import nudge
from ..locks.lease import LeaseBase
from ..session import Session
from ..supervision import PAUSE, WITHDRAW_S, WorkSupervisor
from .share import ShareBase

log = get_logger("holdfast.partitions")


class BackgroundMember[L: LeaseBase](WorkSupervisor):
    """One block of `Partitions.running`. Only the first join is retried here; later, the share rejoins by itself."""

    def __init__(
        self,
        session: Session,
        name: str,
        new_share: Callable[[], ShareBase[L]],
        step: Callable[[L], object],
        *,
        on_tasks: bool,
    ) -> None:
        super().__init__(session)
        self._name = name
        self._new_share = new_share
        self._step = step
        self._on_tasks = on_tasks
        self._share: ShareBase[L] | None = None  # set once it has joined
        self._has_ended = False

    @override
    def start(self) -> None:
        """Consume in the background, until the client is closed or `stop` is called."""
        self._runtime.spawn(self._keep_running(), "holdfast-consumer", copy_context())

    async def _keep_running(self) -> None:
        try:
            self._share = await self._join()
            if self._share is not None:
                await self._consume(self._share)
        finally:
            self._has_ended = True
            nudge(self._watchers)

    async def _join(self) -> ShareBase[L] | None:
        """Try to join until that succeeds. Return None after a stop."""
        failures = 0
        while not self._is_ending():
            share = self._new_share()
            try:
                await share.start()
            except Exception as error:
                if not self._is_ending():
                    log.warning("cannot join the partition set %s for now, and will try again: %s", self._name, error)
                # The pause after an outage does not grow, since it would delay the work once the engine is back.
                failures = 0 if isinstance(error, Unavailable | OutcomeUnknown) else failures + 1
                await self._pause(PAUSE.jittered_s(failures, self._runtime.random()))
            else:
                return share
        return None

    async def _consume(self, share: ShareBase[L]) -> None:
        # `stop` sets the flag and then reads the share. This has set the share and now reads the flag. So at least one
        # of the two makes the member leave.
        if self._is_stopped:
            await share.leave()
            return
        try:
            await share.consume(self._step, on_tasks=self._on_tasks, survives_errors=True)
        except Misuse:
            if not self._session.lifecycle.closing:  # closing the client is an ordinary end
                raise
        finally:
            share.stop()

    @override
    async def _end_work(self) -> None:
        """Let the current step finish, and leave."""
        if self._share is None:
            await self._wait(lambda: self._has_ended, WITHDRAW_S)
            return
        self._share.stop()
        if self._share.waits_for_caller():  # a step itself ends the block
            return
        await self._wait_for_work(lambda: self._has_ended, self._warn_of_slow_step)
        await self._share.leave()

    def _warn_of_slow_step(self, waited_s: float) -> None:
        log.warning("still waiting for a step of the partition set %s, %g s after the stop", self._name, waited_s)
