"""What a run needs in order to follow a database session that it was not given.

A duplicate cannot know beforehand that the run will do so. The run therefore sets a mark, which is named after the
claim of its lock. A duplicate that has waited for long looks for that mark, and gives up if it is there.
"""

import contextlib
import functools
from collections.abc import Callable
from typing import Any

from ..._orms.interface import Transaction
from ...errors import HoldfastError
from ...model import Turnstile
from ..claim_state import ClaimState
from ..contention import shared_requests
from ..session import Session
from .marks import find_mark, remove_mark_soon, set_mark
from .names import definition_of
from .removal import RunRecords
from .run import log

UNCOMMITTED = "uncommitted#"
UNCOMMITTED_S = 86_400.0
"""How long the mark stays if its process dies."""

_warned: set[object] = set()


def arguments_of(function: Callable[[], Any]) -> list[object]:
    """Return the arguments that are bound to a function, including its ``self``."""
    if isinstance(function, functools.partial):
        return [*function.args, *function.keywords.values(), *arguments_of(function.func)]
    return [getattr(function, "__self__", None)]


def warn_once(function: Callable[[], Any]) -> None:
    definition = definition_of(function)
    if definition not in _warned:
        _warned.add(definition)
        log.warning(
            "%s has left uncommitted writes in a database session that once() was not given, so its key counts as done "
            "only if that session commits: pass transaction=session if that is right, or transaction=False to record "
            "the key as soon as the function returns, which is right if a rollback cannot undo the work",
            definition,
        )


class UncommittedMark:
    """The mark which says that the holder of ``lease`` only waits for a commit."""

    def __init__(self, session: Session, lease: ClaimState) -> None:
        self._session = session
        self._name = UNCOMMITTED + lease.claim.id
        if lease.observer is not None:  # a further holder with this id would lose its mark with this one
            lease.observer.stop_passing_on()
        self._id = ""
        self._is_wanted = True

    async def set(self) -> None:
        with contextlib.suppress(HoldfastError):  # an error would roll the work back. At worst, duplicates wait longer
            mark = await set_mark(self._session, self._name, UNCOMMITTED_S)
            self._id = mark if isinstance(mark, str) else mark.id
        if not self._is_wanted:  # the transaction has ended meanwhile
            self.remove()

    def remove(self) -> None:
        """Remove the mark in the background. This does not block, and may be called twice."""
        self._is_wanted = False
        mark_id = self._id
        self._id = ""
        if mark_id:
            remove_mark_soon(self._session, self._name, mark_id, UNCOMMITTED_S)


async def is_awaiting_commit(session: Session, name: str) -> bool:
    """Return whether the holder of the lock ``name`` has set its `UncommittedMark`."""
    queue = await shared_requests.look(session, Turnstile("lock", name, 1))
    return bool(queue.admitted) and await find_mark(session, UNCOMMITTED + queue.admitted[0].id) is not None


class RemovalAtRollback:
    """The waiter of an async run in a blocking session, whose commit cannot await the record.

    A record that was left to the background would be lost if the event loop ended first, and committed work would run
    again. So the run does not wait for this session, and a rollback takes its record back.
    """

    def __init__(self, transaction: Transaction, records: RunRecords, abort_run: Callable[[], None]) -> None:
        self._transaction = transaction  # a session checks how its commit ends only while such an object is alive
        self.records = records._replace(can_wait=False)
        self._abort_run = abort_run

    async def commit(self) -> None:
        """Leave the record as it is."""

    def abort(self) -> None:
        self._abort_run()  # it may be waiting for another session
        self.records.remove_soon()
