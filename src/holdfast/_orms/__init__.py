"""What holdfast knows of Django and SQLAlchemy. Neither is imported unless the program has.

`once` records a key when the caller's transaction commits. It finds that with `transaction_of`, and knows it only by
the types in `interface`. `rows` reads and makes the rows that `once` stores as results.
"""

from __future__ import annotations

import sys

from .django_transactions import django_transaction
from .interface import Transaction
from .sqlalchemy_sessions import session_transaction

_SESSION_CLASSES = {
    "sqlalchemy.orm": ("Session", "scoped_session"),
    "sqlalchemy.ext.asyncio": ("AsyncSession", "async_scoped_session"),
}


def is_session(value: object) -> bool:
    """Return whether a value is a session of SQLAlchemy, of any kind."""
    # Another thread may still be importing a module. Until it has the class, there are no instances.
    found = (getattr(sys.modules.get(module), name, ()) for module, names in _SESSION_CLASSES.items() for name in names)
    return issubclass(type(value), tuple(found))


def transaction_of(given: object, *, blocks: bool) -> Transaction | None:
    """Return the transaction of an SQLAlchemy session, or else that of Django, if this thread is in one."""
    if given is None or given is False:
        return django_transaction() if blocks else None
    return session_transaction(given, blocks=blocks)
