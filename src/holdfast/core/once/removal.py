"""Removes the records of keys whose commit an outer transaction has undone."""

import contextlib
from collections import deque
from typing import NamedTuple

from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ...model import DONE, Turnstile
from ..session import CLEANUP_S, Session
from .marks import remove_mark_soon
from .run import PAUSE_S, log

FIRST_TRY_S = 0.5
"""How long a rollback waits for a reply. An engine that is well answers sooner, so that a retry finds no record."""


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
    can_wait: bool = True
    """Whether a rollback can wait for the client. That of a blocking session cannot wait for an async client."""

    def remove_soon(self) -> None:
        """Remove the records in the background."""
        try:
            _refuse_closed(self.session)
        except HoldfastError as error:  # an error here would keep the transaction from rolling back
            _Removal(self.session, [self]).give_up(error)
            return
        for record in self.sent:
            remove_mark_soon(self.session, record.turnstile.name, record.claim_id, self.retry_s)
            self.session.parts[_BackgroundRemovals].left_to_renewer.add(record)

    @classmethod
    async def remove(cls, runs: list[RunRecords]) -> None:
        """Remove records before the program can retry their keys. An interruption waits for that."""
        for run in runs:
            if not run.can_wait:
                run.remove_soon()
        runs = [run for run in runs if run.can_wait]
        for session in {run.session for run in runs}:
            own_runs = [run for run in runs if run.session is session]
            removal = _Removal(session, own_runs)
            try:
                _refuse_closed(session)
                await session.runtime.shield(removal.begin(), CLEANUP_S * len(own_runs))
            except HoldfastError as error:  # an error here would keep the transaction from rolling back
                removal.give_up(error)


def _refuse_closed(session: Session) -> None:
    if session.engine.capabilities.scope != "process":  # memory needs no connection
        session.refuse_closed()


async def finish_removals(session: Session, name: str) -> None:
    """Remove the records called ``name`` that a rollback has left to the background, so that a retry finds none."""
    for record in session.parts[_BackgroundRemovals].records_left(name):
        await session.query(record.turnstile.address, session.engine.leave(record.turnstile, record.claim_id, True))


class _BackgroundRemovals:
    """The removals of one client whose first attempt has failed, or for which the rollback could not wait."""

    def __init__(self, session: Session) -> None:
        self.running: set[_Removal] = set()
        self._registry = session.registry
        self.left_to_renewer: set[SentRecord] = set()

    def records_left(self, name: str) -> list[SentRecord]:
        records = [record for removal in [*self.running] for record in removal.records_left(name)]
        for record in [*self.left_to_renewer]:
            if record.turnstile.name == name:
                records.append(record)
            if record.claim_id not in self._registry.unreleased:
                self.left_to_renewer.discard(record)
        return records


class _Removal:
    """The removal of one client's records."""

    def __init__(self, session: Session, runs: list[RunRecords]) -> None:
        self._session = session
        self._left = deque(record for run in runs for record in run.sent)
        self._try_s = session.patience_s / 2
        self._give_up_at = session.runtime.now() + max(run.retry_s for run in runs)

    def records_left(self, name: str) -> list[SentRecord]:
        return [record for record in self._left.copy() if record.turnstile.name == name]

    async def begin(self) -> None:
        """Try briefly, and then in the background: an outage of the engine must not hold the rollback up."""
        try:
            await self._remove_left(min(FIRST_TRY_S, self._try_s))
        except Unavailable, OutcomeUnknown:
            self._session.parts[_BackgroundRemovals].running.add(self)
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
                    await self._remove_left(self._try_s)
        except HoldfastError as error:
            self.give_up(error)
        else:
            self.give_up("the engine did not answer")
        finally:
            self._session.parts[_BackgroundRemovals].running.discard(self)

    async def _remove_left(self, timeout_s: float) -> None:
        session = self._session
        while self._left:
            record = self._left[0]
            request = session.engine.leave(record.turnstile, record.claim_id, True)
            await session.runtime.call(request, timeout_s)
            self._left.popleft()

    def give_up(self, why: object) -> None:
        if self._left:
            log.error(
                "a transaction was rolled back, but the records of its keys may remain (%s): call forget() for each "
                "key that has not run again: %s",
                why,
                sorted({record.turnstile.name.removeprefix(DONE) for record in self._left}),
            )
