"""Refuses calls inside an ``atomic()`` of Django: of `batched`, and of a `once` without ``transaction=``."""

import sys
from contextlib import suppress
from typing import Any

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


def refuse_batch_in_atomic(address: str) -> None:
    """Raise `Misuse` inside the application's ``atomic()``."""
    if _is_in_atomic():
        raise Misuse(
            f"a batch under {address} cannot be joined inside Django's atomic(): it would commit on its own "
            "connection, and could wait for rows that this transaction has locked. Move the call out of atomic(), or "
            "decorate the view with @transaction.non_atomic_requests, and use atomic() inside the batch's function"
        )


async def async_refuse_batch_in_atomic(address: str) -> None:
    """Do the same for a task. Its ``atomic()`` is in the thread that waits for it in ``async_to_sync``, if any."""
    refuse_batch_in_atomic(address)
    bridge = imported("asgiref.sync")
    if bridge is not None and getattr(bridge.AsyncToSync.executors, "current", None) and configured_db() is not None:
        with suppress(RuntimeError):  # the task has outlived `async_to_sync`, so no thread waits for it
            await bridge.sync_to_async(refuse_batch_in_atomic)(address)


def configured_db() -> Any:
    """Return the module ``django.db``, or None unless the program has set up a supported version of Django."""
    db = imported("django.db")
    if db is None or sys.modules["django"].VERSION < (4, 2) or not sys.modules["django.conf"].settings.configured:
        return None
    return db


def _is_in_atomic() -> bool:
    """Return whether the application has opened a transaction or savepoint in this thread, even in a `TestCase`."""
    db = configured_db()
    if db is None:
        return False
    connections = db.connections.all(initialized_only=True)
    return any(not is_of_test_case(block) for connection in connections for block in connection.atomic_blocks)
