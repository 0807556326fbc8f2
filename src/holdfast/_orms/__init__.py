"""What holdfast knows of Django and SQLAlchemy. Neither is imported unless the program has.

`once` records a key when the caller's transaction commits. It finds that with `transaction_of`, and knows it only by
the types in `interface`. `sqlalchemy_writes` finds the sessions that it was not given.
`rows` reads and makes the rows that `once` stores as results.
`django_batches` looks after the connections of a batch's thread.
"""

import sys
from collections.abc import Mapping

from .._insides.interruptions import raise_interruption
from .django_blocks import refuse_atomic
from .django_transactions import django_transaction
from .interface import Transaction
from .sqlalchemy_sessions import found_transaction, is_blocking_session, session_transaction, waiters_of
from .sqlalchemy_writes import SessionWrites, callers_sessions, note_callers_session, watch_sessions

__all__ = [
    "SessionWrites",
    "callers_sessions",
    "found_transaction",
    "is_blocking_session",
    "is_connection",
    "is_session",
    "is_session_or_connection",
    "note_callers_session",
    "refuse_atomic",
    "transaction_of",
    "waiters_of",
    "watch_sessions",
]

_SESSION_CLASSES = {
    "sqlalchemy.orm": ("Session", "scoped_session"),
    "sqlalchemy.ext.asyncio": ("AsyncSession", "async_scoped_session"),
}
_CONNECTION_CLASSES = {
    "sqlalchemy.engine": ("Connection",),
    "sqlalchemy.pool": ("PoolProxiedConnection",),
    "sqlalchemy.ext.asyncio": ("AsyncConnection",),
    "asyncpg": ("Connection",),
    "asyncpg.pool": ("PoolConnectionProxy",),
}
_DJANGO_CLASSES = {
    "django.db.backends.base.base": ("BaseDatabaseWrapper",),
    "django.utils.connection": ("ConnectionProxy",),
}
_DB_API_METHODS = ("cursor", "commit", "rollback")


def _is_among(kind: type, classes: Mapping[str, tuple[str, ...]]) -> bool:
    # Another thread may still be importing a module. Until it has the class, there are no instances.
    found = (getattr(sys.modules.get(module), name, ()) for module, names in classes.items() for name in names)
    return issubclass(kind, tuple(found))


def _class_behind_proxy(value: object) -> type:
    try:
        return value.__class__
    except Exception as error:  # a proxy may have nothing to stand for here
        raise_interruption(error)
        return type(value)


def is_session(value: object) -> bool:
    """Return whether a value is a session of SQLAlchemy, of any kind."""
    return _is_among(type(value), _SESSION_CLASSES)


def is_connection(value: object) -> bool:
    """Return whether a value is a connection of SQLAlchemy or of a driver. `once` cannot follow its transaction."""
    kind = _class_behind_proxy(value)
    is_db_api = all(hasattr(kind, name) for name in _DB_API_METHODS)
    return (is_db_api and not _is_among(kind, _DJANGO_CLASSES)) or _is_among(kind, _CONNECTION_CLASSES)


def is_session_or_connection(value: object) -> bool:
    """Return whether a value is a database session or connection of any library, or a proxy for one."""
    kind = _class_behind_proxy(value)
    return _is_among(kind, _SESSION_CLASSES) or _is_among(kind, _DJANGO_CLASSES) or is_connection(value)


def transaction_of(given: object, *, blocks: bool) -> Transaction | None:
    """Return the transaction of an SQLAlchemy session, or else that of Django, if this thread is in one."""
    if given is None or isinstance(given, bool):
        return django_transaction() if blocks else None
    return session_transaction(given, blocks=blocks)
