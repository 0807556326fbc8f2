"""Finds the sessions of SQLAlchemy in which a function has left uncommitted writes, although `once` was not given them.

A write is either a statement or a *pending* row, which the session has yet to flush. Listeners on the classes `Session`
and `Engine` report the statements, and the sessions that the function touches. Changing a loaded row fires no event, so
the pending rows of the caller's sessions are compared before and after the function. What the caller has left pending
is not the function's write, even if a query of the function flushes it.
"""

import contextlib
import functools
import re
import sys
import weakref
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any, NamedTuple

from .._insides import threads_and_tasks
from .._insides.modules import imported
from .sqlalchemy_connections import has_autocommitted

_SESSION_OPTION = "holdfast_session"
"""The execution option by which a statement names its session."""

_FIRST_WORD = re.compile(r"(?:[\s(]|--[^\n]*|/\*.*?\*/)*+(\w*)", re.DOTALL)
_WRITING_WORD = re.compile(r"\b(?:insert|delete|merge|(?<!\bfor )(?<!\bkey )update)\b", re.IGNORECASE)
_QUERIES = frozenset({"select", "values", "table", "show", "describe", "explain"})
_CONTROLS = frozenset({"begin", "savepoint", "release", "rollback", "commit", "set", "reset", "pragma", "lock", "use"})


def _is_write(sql: str) -> bool:
    found = _FIRST_WORD.match(sql)
    word = found[1].lower() if found else ""
    if word == "with":
        return _WRITING_WORD.search(sql) is not None
    return word not in _QUERIES and word not in _CONTROLS


class _SessionUse:
    """What one function has done in the open transaction of one session.

    The ``callers_rows`` and ``callers_deletions`` were pending before the function began.
    """

    def __init__(self, callers_rows: Iterable[object] = (), callers_deletions: Iterable[object] = ()) -> None:
        self.has_sent_write = False
        self.flushes_only_callers_rows = False
        # Rows may be unhashable. Each is kept, so that its id is not reused.
        self._callers_rows = {id(row): (row, vars(row).copy()) for row in callers_rows}
        self._callers_deletions = {id(row): row for row in callers_deletions}

    def has_pending_write(self, session: Any) -> bool:
        return (
            any(id(row) not in self._callers_deletions for row in session.deleted)
            or any(not self._is_as_caller_left_it(row) for row in session.new)
            or any(not self._is_as_caller_left_it(row) and session.is_modified(row) for row in session.dirty)
        )

    def _is_as_caller_left_it(self, row: object) -> bool:
        if id(row) not in self._callers_rows:
            return False
        _, before = self._callers_rows[id(row)]
        # Values are told apart by identity, since `==` would run the application's code.
        return all(name in before and before[name] is value for name, value in vars(row).items())

    def begin_flush(self, session: Any) -> None:
        self.flushes_only_callers_rows = not self.has_pending_write(session)

    def end_flush(self) -> None:
        self.flushes_only_callers_rows = False
        self._callers_rows.clear()
        self._callers_deletions.clear()


class SessionWrites:
    """A block that watches a function, and the tasks and threads that inherit its context."""

    def __init__(self, arguments: Iterable[object]) -> None:
        self.sessions: list[Any] = []
        """After the block, the sessions that have uncommitted writes of the function."""
        self.uses: dict[Any, _SessionUse] = {}
        self.flushing: Any = None
        """The session that is sending its rows, if any."""
        self.is_active = False
        self._arguments = arguments

    def __enter__(self) -> None:
        if not watch_sessions():
            return
        for session in {*callers_sessions(), *_sessions_of_rows(self._arguments)}:
            self.uses[session] = _SessionUse([*session.new, *session.dirty], session.deleted)
        self.is_active = True
        self._before = _watches.set((*_active_watches(), self))

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if not self.is_active:
            return
        # A task that outlives the function keeps this object in its context, which must not keep the sessions.
        self.is_active = False
        uses = self.uses
        self.uses = {}
        self.flushing = None
        with contextlib.suppress(ValueError):  # the garbage collector may be in another context
            _watches.reset(self._before)
        if error is None:
            written = [
                session for session, use in [*uses.items()] if use.has_sent_write or use.has_pending_write(session)
            ]
            self.sessions = [session for session in written if session.in_transaction()]

    def use_of(self, session: Any) -> _SessionUse:
        """Return what the function has done in a session. At first sight, it has added no row yet."""
        return self.uses.get(session) or self.uses.setdefault(session, _SessionUse(session.new))


class _OpenTransaction(NamedTuple):
    """The outermost transaction of a session, and a thread or task that uses it."""

    transaction: weakref.ref[Any]
    thread_or_task: threads_and_tasks.ThreadOrTask

    def session(self) -> Any:
        """Return the session, or None if the transaction has ended."""
        transaction = self.transaction()
        is_open = transaction is not None and transaction.session.get_transaction() is transaction
        return transaction.session if transaction is not None and is_open else None


_watches: ContextVar[tuple[SessionWrites, ...]] = ContextVar("holdfast.session_writes", default=())
"""The watches of the functions that the running code is inside. An inner function's writes are the outer one's too."""

_open: ContextVar[tuple[_OpenTransaction, ...]] = ContextVar("holdfast.open_transactions", default=())

MOST_OPEN = 16
"""How many open transactions a context remembers. A program may leave any number of sessions unclosed."""

_owners = weakref.WeakKeyDictionary[Any, weakref.ref[Any]]()
"""The session that has last begun a transaction on each connection."""


def _active_watches() -> list[SessionWrites]:
    return [watch for watch in _watches.get() if watch.is_active]


def callers_sessions() -> list[Any]:
    """Return the sessions that are known to have an open transaction of the running thread or task."""
    # Neither test is enough alone: a new task inherits a context, and a pool's thread serves many requests.
    entries = _open.get()
    sessions = [entry.session() for entry in entries if entry.thread_or_task is threads_and_tasks.running()]
    return [session for session in sessions if session is not None]


def note_callers_session(session: Any) -> None:
    """Add a session that is in a transaction to the `callers_sessions`."""
    others = [entry for entry in _open.get() if entry.session() not in (None, session)]
    entry = _OpenTransaction(weakref.ref(session.get_transaction()), threads_and_tasks.running())
    _open.set((*others, entry)[-MOST_OPEN:])


def _sessions_of_rows(values: Iterable[object]) -> list[Any]:
    object_session = sys.modules["sqlalchemy.orm"].object_session
    sessions = [object_session(value) for value in values if hasattr(type(value), "__mapper__")]
    return [session for session in sessions if session is not None]


def watch_sessions() -> bool:
    """Begin to listen to all sessions, if the program has imported the ORM of SQLAlchemy 2. Return whether it has."""
    orm = imported("sqlalchemy.orm")
    return orm is not None and _listen(orm.Session)


@functools.cache  # The listeners stay, since none can be removed while another thread runs it.
def _listen(session_class: type) -> bool:
    """Add the listeners, and return whether that was possible. Two threads may both add them, so each can run twice."""
    sqlalchemy = sys.modules["sqlalchemy"]
    version = [int(number) for number in re.findall(r"\d+", sqlalchemy.__version__)]
    if version < [2]:  # the listeners would raise errors in all its sessions
        return False
    listen = sqlalchemy.event.listen
    listen(session_class, "after_transaction_create", _on_transaction)
    listen(session_class, "after_transaction_end", _on_transaction_end)
    listen(session_class, "after_begin", _on_connection)
    listen(session_class, "before_attach", _on_attach)
    listen(session_class, "before_flush", _on_flush, insert=True)  # another listener may add rows
    listen(sqlalchemy.engine.Engine, "after_cursor_execute", _on_statement)
    # In earlier versions, any listener of this event breaks the queries that combine `yield_per` and `selectinload`.
    if version >= [2, 0, 50]:
        listen(session_class, "do_orm_execute", _on_execute, insert=True)  # another listener may run the statement
    return True


def _is_for_flush(transaction: Any) -> bool:
    """Return whether a transaction is the inner one that SQLAlchemy puts around a flush or a bulk method."""
    return transaction.parent is not None and not transaction.nested


def _on_transaction(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        note_callers_session(session)
    for watch in _active_watches():
        watch.use_of(session)
        if _is_for_flush(transaction):
            watch.flushing = session


def _on_transaction_end(session: Any, transaction: Any) -> None:
    for watch in _active_watches():
        if transaction.parent is None:
            watch.uses.pop(session, None)
        elif _is_for_flush(transaction):
            watch.flushing = None
            watch.use_of(session).end_flush()


def _on_connection(session: Any, transaction: object, connection: Any) -> None:
    _owners[connection] = weakref.ref(session)


def _on_attach(session: Any, row: object) -> None:
    for watch in _active_watches():
        watch.use_of(session)


def _on_flush(session: Any, *_: object) -> None:
    for watch in _active_watches():
        watch.use_of(session).begin_flush(session)


def _on_execute(state: Any) -> None:
    for watch in _active_watches():
        watch.use_of(state.session)
        state.update_execution_options(**{_SESSION_OPTION: weakref.ref(state.session)})


def _on_statement(connection: Any, cursor: object, sql: str, parameters: object, context: Any, is_many: bool) -> None:
    watches = _active_watches()
    if not watches or not _is_write(sql):
        return
    # `_owners` lacks the connection of a transaction that began before the listeners were added.
    owner = (context and context.execution_options.get(_SESSION_OPTION)) or _owners.get(connection)
    for watch in watches:
        session = watch.flushing if owner is None else owner()
        if session is None or has_autocommitted(session, connection):
            continue
        use = watch.use_of(session)
        if not use.flushes_only_callers_rows:
            use.has_sent_write = True
