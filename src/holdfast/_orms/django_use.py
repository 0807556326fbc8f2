"""Tells which transactions of Django have been used since a `StartingPoint`, and when those end.

Django's own hook, ``execute_wrapper``, misses ``callproc``, ``copy`` and the fetches of a server-side cursor. But each
use of a cursor reads its attribute ``cursor``, however old the cursor is, and each new cursor, also of the driver,
comes from the connection's attribute ``connection``. So `_watch` makes Django's base classes report these reads, and
calls of ``on_commit``. Only a driver's object that the program has kept from before that point works unseen.
"""

import functools
import itertools
import weakref
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NamedTuple

from .._insides.modules import imported
from .django_transactions import Commit, DjangoEnd, End, EndListener, django_connections

_clock = itertools.count(1)
"""Orders the starting points and uses of all threads."""

_USED_AT = "holdfast_used_at"
"""The attribute of a connection that has the last use of its transaction, or 0."""


def _note_use(connection: Any) -> None:
    in_transaction = getattr(connection, "in_atomic_block", False) or not getattr(connection, "autocommit", True)
    # The outermost `atomic()` comes here before its transaction begins, and so clears the uses of the previous one.
    vars(connection)[_USED_AT] = next(_clock) if in_transaction else 0


class _WatchedAttribute:
    """An attribute that stays in its object's ``__dict__``, and calls ``on_read`` with the object at each read."""

    def __init__(self, name: str, on_read: Callable[[Any], None]) -> None:
        self._name = name
        self._on_read = on_read

    def __get__(self, instance: object, _: object = None) -> object:
        if instance is None:
            return self
        try:
            value = instance.__dict__[self._name]
        except KeyError:
            raise AttributeError(self._name) from None
        self._on_read(instance)
        return value

    def __set__(self, instance: object, value: object) -> None:
        instance.__dict__[self._name] = value

    def __delete__(self, instance: object) -> None:
        del instance.__dict__[self._name]


def _note_use_of_cursor(cursor: object) -> None:
    if (connection := vars(cursor).get("db")) is not None:
        _note_use(connection)


@functools.cache
def _watch(connection_class: Any, cursor_class: Any) -> bool:
    """Have all connections and cursors report their uses, and return whether that works with this version of Django.

    Threads that come here together only report each use twice.
    """
    plain_on_commit = connection_class.on_commit
    plain_commit = connection_class.commit

    @functools.wraps(plain_on_commit)
    def on_commit(self: Any, *args: Any, **kwargs: Any) -> Any:
        _note_use(self)
        return plain_on_commit(self, *args, **kwargs)

    @functools.wraps(plain_commit)
    def commit(self: Any, *args: Any, **kwargs: Any) -> Any:
        result = plain_commit(self, *args, **kwargs)
        if not self.commit_on_exit:  # the last `atomic()` has found autocommit turned off
            _end_at_manual_commit(self)
        return result

    connection_class.on_commit = on_commit
    connection_class.commit = commit
    connection_class.connection = _WatchedAttribute("connection", _note_use)
    cursor_class.cursor = _WatchedAttribute("cursor", _note_use_of_cursor)

    connection = SimpleNamespace(in_atomic_block=True)
    getattr(cursor_class(object(), connection), "copy", None)
    return hasattr(connection, _USED_AT)


def _is_watching() -> bool:
    """Return whether uses are reported from now on. Django loads these modules with its first connection."""
    connection_class = getattr(imported("django.db.backends.base.base"), "BaseDatabaseWrapper", None)
    cursor_class = getattr(imported("django.db.backends.utils"), "CursorWrapper", None)
    # A test may have replaced a class by a mock, to forbid queries.
    are_classes = isinstance(connection_class, type) and isinstance(cursor_class, type)
    return are_classes and _watch(connection_class, cursor_class)


class _LockEnd(DjangoEnd):
    """The end of a transaction that keeps a lock."""


def _end_at_manual_commit(connection: Any) -> None:
    """Report a manual commit. Django runs its callbacks only if autocommit is turned on, which may never happen."""
    vars(connection)[_USED_AT] = 0
    callbacks = connection.run_on_commit
    ends: list[End] = [callback for _, callback, _ in callbacks if isinstance(callback, _LockEnd)]
    if ends:
        callbacks[:] = [entry for entry in callbacks if not isinstance(entry[1], _LockEnd)]
    if callbacks and isinstance(commit := callbacks[0][1], Commit):
        ends += commit.adopted
        commit.adopted.clear()
    for end in ends:
        end()


class OwnTransaction(NamedTuple):
    """An open transaction of this thread, and the ``savepoints`` whose rollback would undo all uses under a lock."""

    connection: Any
    savepoints: frozenset[str | None]

    def tell_end(self, listener: EndListener) -> None:
        """Have ``listener`` told when this commits, or is rolled back as a whole or to one of ``savepoints``."""
        end = _LockEnd(self.connection, listener)
        # Django drops a callback with any savepoint that is open now. A younger one leaves earlier writes in place.
        for dropped_with, callback, _ in reversed(self.connection.run_on_commit):
            if callback is end:
                dropped_with.intersection_update(self.savepoints)
                break


class OtherTransaction(NamedTuple):
    """A transaction of another thread, which may end at any time."""

    commit: weakref.ref[Commit]

    def tell_end(self, listener: EndListener) -> None:
        """Have ``listener`` told when this ends, or at once if it has."""
        end = End(listener)  # if nothing adopts this, it is dropped, and so reports a rollback
        if (commit := self.commit()) is not None:
            commit.adopt(end)


class _Seen(NamedTuple):
    """A transaction that was open at a starting point. Django drops its ``commit`` when it ends."""

    connection: Any
    commit: weakref.ref[Commit]
    savepoints: frozenset[str | None]


class StartingPoint:
    """A point in time, such as the acquisition of a lock, and the transactions that its thread had open then.

    With ``counts_all``, every transaction counts as used. So it does if uses could not be watched at that time.
    """

    __slots__ = ("_at", "_seen")

    def __init__(self, *, counts_all: bool = False) -> None:
        self._seen = [
            _Seen(connection, weakref.ref(Commit.of(connection)), frozenset(connection.savepoint_ids))
            for connection in django_connections()
        ]
        self._at = next(_clock) if _is_watching() and not counts_all else -1

    def used_since(self) -> tuple[list[OwnTransaction], list[OtherTransaction]]:
        """Return the open transactions that were used since: this thread's, and those that were open at the start."""
        connections = django_connections()
        own = [OwnTransaction(found, self._savepoints_of(found)) for found in connections if self._is_used(found)]
        elsewhere = [seen for seen in self._seen if seen.connection not in connections and seen.commit() is not None]
        return own, [OtherTransaction(seen.commit) for seen in elsewhere if self._is_used(seen.connection)]

    def _is_used(self, connection: Any) -> bool:
        # Django reports nothing more of a closed connection, and the database has rolled its transaction back.
        used_at: int = getattr(connection, _USED_AT, 0)
        return used_at > self._at and not connection.closed_in_transaction

    def _savepoints_of(self, connection: Any) -> frozenset[str | None]:
        for seen in self._seen:
            if seen.commit() is Commit.of(connection):  # the same transaction
                return seen.savepoints
        return frozenset()
