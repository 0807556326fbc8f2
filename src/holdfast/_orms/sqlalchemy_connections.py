"""Has the records of `once` removed if the transaction that an SQLAlchemy session has joined is rolled back.

The commit of such a session saves nothing yet. Its keys are recorded all the same, since the outer transaction of a
test suite never commits.
"""

import contextlib
import functools
import sys
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, Literal

from .._util.autocommit import has_committed
from .failed_transactions import has_connection_failed, log, warn_of_failed_commit
from .interface import Records


class SessionCommit:
    """A commit of a session, which an outer transaction may still undo."""

    def __init__(self, run: Callable[[Coroutine[Any, Any, None]], None]) -> None:
        self.run = run
        """Runs a coroutine of the session's clients from a listener of SQLAlchemy."""
        self.records: list[Records] = []
        self.state: Literal["pending", "omitted", "done"] = "pending"
        """A commit is pending until the session commits. It is omitted if the session is closed instead."""
        self.is_rolled_back = False
        self._binds_left = 0

    def follow(self, session: Any, binds: set[Any]) -> None:
        """Follow the open transactions of ``binds``, the engines and connections that may have the session's writes."""
        self._binds_left = len(binds)
        for bind in binds:
            is_open = isinstance(bind, sys.modules["sqlalchemy.engine"].Connection) and bind.in_transaction()
            if is_open and not has_autocommitted(session, bind):
                follower = _followers.get(id(bind)) or _Follower(bind)
                follower.add(self)

    def note_rollback(self) -> None:
        """Count the rollback of one bind. Any other bind may keep the work, which must then not run again."""
        self._binds_left -= 1
        self.is_rolled_back = self._binds_left == 0


def has_autocommitted(session: Any, connection: Any) -> bool:
    """Return whether the database has the session's writes for good, although SQLAlchemy shows a transaction."""
    if connection.invalidated:
        return False
    is_idle = has_committed(connection.connection.driver_connection)
    autocommits = _autocommit_setting(connection)
    if autocommits is None:
        return is_idle
    if connection.dialect.name != "sqlite":
        return autocommits
    # By default sqlite3 sends no BEGIN before a savepoint, whose release then commits. Programs that send their own
    # BEGIN put the driver into autocommit mode.
    return is_idle and (autocommits or session.join_transaction_mode == "create_savepoint")


def _autocommit_setting(connection: Any) -> bool | None:
    """Return whether the driver of a connection is in autocommit mode, or None if it does not say."""
    pooled = connection.connection
    with contextlib.suppress(AttributeError, NotImplementedError):  # before SQLAlchemy 2.0.43, and some dialects
        return bool(connection.dialect.detect_autocommit_setting(pooled.dbapi_connection))
    if connection.dialect.name == "sqlite":
        return pooled.dbapi_connection.isolation_level is None
    if hasattr(pooled.driver_connection, "get_autocommit"):  # MySQL's drivers, whose `autocommit` is a method
        return bool(pooled.driver_connection.get_autocommit())
    setting = getattr(pooled.dbapi_connection, "autocommit", None)
    return setting if isinstance(setting, bool) else None


_FOLLOWER_ATTRIBUTE = "holdfast_follower"

_followers: weakref.WeakValueDictionary[int, _Follower] = weakref.WeakValueDictionary()
"""By the id of the connection, whose listeners keep the follower alive."""


class _Follower:
    """Follows the transactions of one connection. SQLAlchemy calls each listener before it sends the statement."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._transaction: Any = None
        self._is_committing = False
        # The commits since the last savepoint began. `_on_savepoint` moves them to `_around`.
        self._innermost: list[SessionCommit] = []
        # The earlier commits, by the savepoint that they are in, or by None outside all savepoints.
        self._around: dict[object, list[SessionCommit]] = {}
        self.listeners: dict[str, Callable[..., None]] = {
            "begin": self._on_begin,
            "begin_twophase": self._on_begin,
            "savepoint": self._on_savepoint,
            "release_savepoint": self._on_release,
            "rollback_savepoint": self._on_savepoint_rollback,
            "commit": self._on_commit,
            "commit_twophase": self._on_commit,
            "rollback": self._on_rollback,
            "rollback_twophase": self._on_rollback,
        }
        event = sys.modules["sqlalchemy.event"]
        try:
            for name in self.listeners:
                event.listen(connection, name, self.listeners[name])
        except sys.modules["sqlalchemy.exc"].InvalidRequestError:
            # Early versions of SQLAlchemy 2.0 refuse all listeners on a connection of `engine.execution_options()`.
            setattr(connection, _FOLLOWER_ATTRIBUTE, self)
            for name in self.listeners:
                _forward_from_all_engines(name)
        if not event.contains(connection.dialect, "handle_error", _on_error):  # a connection lacks this event
            event.listen(connection.dialect, "handle_error", _on_error)
        _followers[id(connection)] = self

    def add(self, commit: SessionCommit) -> None:
        self._transaction = self._connection.get_transaction()
        if commit not in self._innermost[-1:]:  # each call of `once` adds the same pending commit
            self._innermost.append(commit)

    def _take_innermost(self) -> list[SessionCommit]:
        commits = self._around.pop(self._connection.get_nested_transaction(), []) + self._innermost
        self._innermost = []
        return commits

    def _take_all(self) -> list[SessionCommit]:
        commits = [commit for level in (*self._around.values(), self._innermost) for commit in level]
        self._around = {}
        self._innermost = []
        return commits

    def _on_begin(self, *_: object) -> None:
        self._is_committing = False
        self._take_all()  # no event follows a successful commit

    def _on_savepoint(self, *_: object) -> None:
        if self._innermost:
            self._around.setdefault(self._connection.get_nested_transaction(), []).extend(self._innermost)
            self._innermost = []

    def _on_release(self, *_: object) -> None:
        self._innermost = self._take_innermost()

    def _on_savepoint_rollback(self, *_: object) -> None:
        self._undo(self._take_innermost())

    def _on_commit(self, *_: object) -> None:
        self._is_committing = True
        self._innermost = [commit for commit in self._take_all() if commit.state != "pending"]
        if self._innermost and has_connection_failed(self._connection):
            warn_of_failed_commit()
            self._undo(self._take_all())
        elif any(commit.state == "omitted" for commit in self._innermost):
            log.warning(
                "a connection commits after its session was closed without a commit, so the session's keys of once() "
                "are not recorded, and will run again: call session.commit() before the session is closed"
            )

    def _on_rollback(self, *_: object) -> None:
        # SQLAlchemy also reports a rollback after an error between two transactions.
        if self._transaction.is_active:
            self._undo(self._take_all())

    def on_error(self) -> None:
        """Treat a failed commit as a rollback, even if its outcome is unknown."""
        if self._is_committing:
            self._on_rollback()

    def _undo(self, commits: list[SessionCommit]) -> None:
        for commit in commits:
            commit.note_rollback()
        records = [records for commit in commits if commit.is_rolled_back for records in commit.records]
        if not records:
            return
        try:
            commits[0].run(records[0].remove(records))
        except BaseException:
            # After an interruption here SQLAlchemy sends no ROLLBACK, and the next commit would save the rows.
            self._connection.invalidate()
            raise


@functools.cache  # once for each event
def _forward_from_all_engines(name: str) -> None:
    """Pass the event ``name`` on to the followers that cannot listen on their own connections."""

    def forward(connection: Any, *_: object) -> None:
        if follower := getattr(connection, _FOLLOWER_ATTRIBUTE, None):
            follower.listeners[name]()

    sys.modules["sqlalchemy.event"].listen(sys.modules["sqlalchemy.engine"].Engine, name, forward)


def _on_error(context: Any) -> None:
    if follower := _followers.get(id(context.connection)):
        follower.on_error()
