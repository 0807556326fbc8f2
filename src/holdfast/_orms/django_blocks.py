"""Refuses a call of `once` that is inside an ``atomic()`` of Django, and has not said what a rollback means."""

from __future__ import annotations

import sys

from .._insides.django_atomic import is_of_test_case
from .._insides.modules import imported
from ..errors import Misuse


def refuse_atomic(key: str) -> None:
    """Raise `Misuse` inside the application's ``atomic()``."""
    if _is_in_atomic():
        raise Misuse(
            f"the function of {key!r} is called inside Django's atomic(), so once() needs transaction=: pass "
            "transaction=True to record the key when the transaction commits, so that a retry after a rollback runs "
            "again, or transaction=False to record it as soon as the function returns, which is right if a rollback "
            "cannot undo the work, such as a charge or an email"
        )


def _is_in_atomic() -> bool:
    """Return whether the application has opened a transaction or savepoint in this thread, even in a `TestCase`."""
    db = imported("django.db")
    if db is None or sys.modules["django"].VERSION < (4, 2) or not sys.modules["django.conf"].settings.configured:
        return False
    connections = db.connections.all(initialized_only=True)
    return any(not is_of_test_case(block) for connection in connections for block in connection.atomic_blocks)
