"""Tells whether the running code is inside an ``atomic()`` of Django."""

from __future__ import annotations

import sys

from .._insides.django_atomic import is_of_test_case
from .._insides.modules import imported


def is_in_atomic() -> bool:
    """Return whether the application has opened a transaction or savepoint in this thread, even in a `TestCase`."""
    db = imported("django.db")
    if db is None or sys.modules["django"].VERSION < (4, 2) or not sys.modules["django.conf"].settings.configured:
        return False
    connections = db.connections.all(initialized_only=True)
    return any(not is_of_test_case(block) for connection in connections for block in connection.atomic_blocks)
