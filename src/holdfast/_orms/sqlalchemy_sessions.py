"""Tells when the transaction of an SQLAlchemy session has ended, and how."""

import sys
import weakref
from collections.abc import Hashable
from typing import Any, Literal

from .._insides.interruptions import raise_interruption
from .._insides.modules import imported
from .._runtime.threads import drive
from .._util.wrappers import unwrapped
from ..errors import Misuse, shown
from .failed_transactions import has_session_failed, warn_of_failed_commit
from .interface import Transaction, Waiter
from .sqlalchemy_connections import SessionCommit


def session_transaction(given: Any, *, blocks: bool) -> Transaction:
    """Return the transaction of a session. Raises `Misuse` if ``given`` is no session of the client's kind."""
    given = unwrapped(given, "get_bind")  # SQLAlchemy's events need the session itself
    is_scoped = callable(given) and hasattr(given, "registry")
    outer: Any = given() if is_scoped else given
    session = getattr(outer, "sync_session", outer)  # an `AsyncSession` wraps a `Session`
    is_blocking = session is outer
    if is_blocking != blocks or not hasattr(session, "identity_map"):
        kind = "Session" if blocks else "AsyncSession"
        raise Misuse(f"transaction must be an SQLAlchemy {kind}, True, False or None, not {shown(given)}")
    return _SqlAlchemy(session, blocks)


def is_blocking_session(session: Any) -> bool:
    """Return whether a `Session` is used as it is, and not through an `AsyncSession`."""
    extension = imported("sqlalchemy.ext.asyncio")
    return extension is None or extension.async_session(session) is None


def found_transaction(session: Any) -> Transaction:
    """Return the transaction of a `Session` that the program has not named."""
    return _SqlAlchemy(session, is_blocking_session(session))


def waiters_of(session: Any) -> dict[Hashable, Waiter]:
    """Return what waits for the transaction of a `Session`, without beginning to follow it."""
    ends: _SessionEnds | None = session.info.get(_SessionEnds)
    return {} if ends is None else ends.waiters


class _SessionEnds:
    """Follows the transactions of one session. Its listeners stay, since none can be removed while it runs."""

    def __init__(self, session: Any, blocks: bool) -> None:
        self.waiters: dict[Hashable, Waiter] = {}
        self.commits = 0
        self.rollbacks = 0
        self.inside: dict[Waiter, list[Any]] = {}  # each waiter's savepoints and transaction
        self.calls = weakref.WeakSet[Transaction]()  # those that are running, or wait for the commit
        # An `AsyncSession` calls its listeners in a greenlet, from which `await_only` reaches the event loop.
        self._run = drive if blocks else sys.modules["sqlalchemy.util"].await_only
        self.last_commit = SessionCommit(self._run)
        self.next_commit = SessionCommit(self._run)
        self._connections: set[Any] = set()  # those that the transaction has begun to use since the first call
        self._began_before_first_call: bool = session.in_transaction()
        self._has_failed = False
        self._has_committed = False
        listen = sys.modules["sqlalchemy.event"].listen
        listen(session, "after_begin", self._note_connection)
        listen(session, "before_commit", self._note_failure)
        listen(session, "after_commit", self._note_commit, insert=True)  # another listener may raise
        listen(session, "after_rollback", self._forget_next_commit)
        listen(session, "after_transaction_end", self._on_end)

    def follow_outer_transactions(self, session: Any) -> None:
        """Begin a new `last_commit`, which outer transactions may undo. The session must have no uncommitted work."""
        self.last_commit = SessionCommit(self._run)
        self.last_commit.state = "done"
        self.last_commit.follow(session, self._binds_in_use(session))

    def outer_transactions(self, session: Any) -> set[Any]:
        """Return the open transactions of the connections to which the session is bound."""
        connection_class = sys.modules["sqlalchemy.engine"].Connection
        connections = [bind for bind in self._binds_in_use(session) if isinstance(bind, connection_class)]
        return {connection.get_transaction() for connection in connections if connection.in_transaction()}

    def _binds_in_use(self, session: Any) -> set[Any]:
        """Return the connections that the transaction has used, or all the session's binds if that is not known."""
        if self._connections and not self._began_before_first_call:
            return self._connections
        binds = {*self._connections, *getattr(session, "binds", {}).values()}
        try:
            binds.add(session.get_bind())
        except Exception as error:  # no default engine, as with shards
            raise_interruption(error)
        return binds

    def _note_connection(self, session: Any, transaction: object, connection: Any) -> None:
        self._connections.add(connection)
        if connection.in_nested_transaction():  # closing will roll back what the session flushes from now on
            self._forget_next_commit(session)

    def _forget_next_commit(self, session: Any) -> None:
        if not session.in_nested_transaction():
            self.next_commit = SessionCommit(self._run)

    def _note_failure(self, session: Any) -> None:
        # The commit of a failed savepoint raises an error by itself.
        is_awaited = bool(self.calls) and not session.in_nested_transaction()
        self._has_failed = is_awaited and has_session_failed(session)

    def _note_commit(self, session: Any) -> None:
        if self._has_failed:
            warn_of_failed_commit()
            return
        self._has_committed = True  # for a savepoint too. The event that follows says which has ended
        # This cannot wait for that event, at which a test suite's listener may begin the connection's next savepoint.
        if self.calls and not session.in_nested_transaction():
            self.follow_outer_transactions(session)

    def _on_end(self, session: Any, ended: Any) -> None:
        is_committed = self._has_committed
        self._has_committed = False
        if not is_committed:
            if ended.parent is None and self.inside and (self._connections or self._began_before_first_call):
                self.next_commit.state = "omitted"
            self._abort(ended)
        if ended.parent is not None:  # only a savepoint has ended
            return
        if is_committed:
            self.commits += 1
        else:
            self.rollbacks += 1
        self._forget_next_commit(session)
        self.waiters.clear()
        self._connections.clear()
        self._began_before_first_call = False
        try:
            for waiter in list(self.inside):  # after a rollback, `_abort` has left none
                del self.inside[waiter]
                self.last_commit.records.append(waiter.records)
                self._run(waiter.commit())
        finally:
            self._abort(None)  # those that an interruption has left

    def _abort(self, ended: object) -> None:
        """Abort the waiters inside the savepoint or transaction ``ended``, or all if that is None."""
        for waiter, levels in list(self.inside.items()):
            if ended is None or ended in levels:
                del self.inside[waiter]
                waiter.abort()


class _SqlAlchemy:
    """The transaction of a session. A commit during the call counts, whatever the call begins afterwards."""

    def __init__(self, session: Any, blocks: bool) -> None:
        if (ends := session.info.get(_SessionEnds)) is None:
            ends = session.info[_SessionEnds] = _SessionEnds(session, blocks)
        self._session = session
        self._ends = ends
        ends.calls.add(self)
        self.waiters = [ends.waiters]
        self._commits = ends.commits
        self._rollbacks = ends.rollbacks
        self._outer_at_start = None if session.in_transaction() else ends.outer_transactions(session)

    def add(self, waiter: Waiter) -> Literal["open", "committed", "rolled back"]:
        level = self._session.get_nested_transaction() or self._session.get_transaction()
        if self._ends.commits > self._commits:
            return self._add_to_last_commit(waiter)
        if level is None:
            if self._ends.rollbacks > self._rollbacks:
                return "rolled back"
            # A transaction that began during the call may have only read, so its rollback must not remove the record.
            if self._ends.outer_transactions(self._session) != self._outer_at_start:
                return "committed"
            self._ends.follow_outer_transactions(self._session)  # the work may have used the connection itself
            return self._add_to_last_commit(waiter)
        given_binds = {self._session.bind, *getattr(self._session, "binds", {}).values()}
        self._ends.next_commit.follow(self._session, given_binds)
        levels = self._ends.inside[waiter] = list[Any]()
        while level is not None:
            levels.append(level)
            level = level.parent
        return "open"

    def _add_to_last_commit(self, waiter: Waiter) -> Literal["committed", "rolled back"]:
        commit = self._ends.last_commit
        if commit.is_rolled_back:
            return "rolled back"
        commit.records.append(waiter.records)
        return "committed"
