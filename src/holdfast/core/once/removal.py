"""Removes the records of keys whose commit an outer transaction has undone."""

from __future__ import annotations

import contextlib
from collections import deque
from typing import NamedTuple

from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ...model import Turnstile
from ..session import CLEANUP_S, Session
from .run import PAUSE_S, log


class SentRecord(NamedTuple):
    """A record that a run has sent. A later run of the key has another ``claim_id``."""

    turnstile: Turnstile
    claim_id: str


class RunRecords(NamedTuple):
    """The records of one run. The run adds each to ``sent`` before it sends it, since the reply may be lost."""

    session: Session
    retry_s: float
    """How long to go on trying to remove them while the engine is down."""
    sent: list[SentRecord]

    @classmethod
    async def remove(cls, runs: list[RunRecords]) -> None:
        """Remove records before the program can retry their keys. An interruption waits for that."""
        for session in {run.session for run in runs}:
            own_runs = [run for run in runs if run.session is session]
            removal = _Removal(session, own_runs)
            try:
                session.refuse_closed()
                await session.runtime.shield(removal.begin(), CLEANUP_S * len(own_runs))
            except HoldfastError as error:  # an error here would keep the transaction from rolling back
                removal.give_up(error)


class _Removal:
    """The removal of one client's records."""

    def __init__(self, session: Session, runs: list[RunRecords]) -> None:
        self._session = session
        self._left = deque(record for run in runs for record in run.sent)
        self._give_up_at = session.runtime.now() + max(run.retry_s for run in runs)

    async def begin(self) -> None:
        """Try once, and then in the background: an outage of the engine must not hold the rollback up."""
        try:
            await self._remove_left()
        except (Unavailable, OutcomeUnknown):
            self._session.runtime.spawn(self._keep_trying(), "holdfast-cleanup")
        except HoldfastError as error:
            self.give_up(error)

    async def _keep_trying(self) -> None:
        runtime = self._session.runtime
        try:
            while self._left and runtime.now() < self._give_up_at:
                await runtime.sleep(PAUSE_S)
                self._session.refuse_closed()
                with contextlib.suppress(Unavailable, OutcomeUnknown):
                    await self._remove_left()
        except HoldfastError as error:
            self.give_up(error)
        else:
            self.give_up("the engine did not answer")

    async def _remove_left(self) -> None:
        session = self._session
        while self._left:
            record = self._left[0]
            request = session.engine.leave(record.turnstile, record.claim_id, True)
            await session.runtime.call(request, session.patience_s / 2)
            self._left.popleft()

    def give_up(self, why: object) -> None:
        for record in self._left:
            log.error(
                "a transaction was rolled back, but the record %r may remain (%s): call forget() for its key, unless "
                "that has run again",
                record.turnstile.name,
                why,
            )
