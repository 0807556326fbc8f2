"""Treats Django's database connections in a batch as a request does. Django is not imported."""

from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import asynccontextmanager, contextmanager

from .._insides.modules import imported
from .._util.messages import get_logger
from .._util.worker_threads import at_end_of_thread
from .django_blocks import configured_db

log = get_logger("holdfast.lock")


@contextmanager
def like_request() -> Generator[None]:
    """Close this thread's connections that are broken or past ``CONN_MAX_AGE``, before and after the block."""
    db = configured_db()
    if db is None:
        yield
        return
    at_end_of_thread(_close_connections)
    _log_failure(db.close_old_connections)
    try:
        yield
    finally:
        _log_failure(db.close_old_connections)


@asynccontextmanager
async def async_like_request() -> AsyncGenerator[None]:
    """Give the block's async queries a thread of their own, and close that thread's connections afterwards."""
    bridge = imported("asgiref.sync")
    if bridge is None or configured_db() is None:
        yield
        return
    # Otherwise asgiref would use the thread of an `async_to_sync` around the event loop, which may be in a transaction.
    # Or it would use the one thread that it shares in the process, whose broken connection nobody ever replaces.
    async with bridge.ThreadSensitiveContext() as context:
        try:
            yield
        finally:
            if context in bridge.SyncToAsync.context_to_thread_executor:  # or else the block has needed no thread
                await bridge.sync_to_async(_close_connections)()


def _close_connections() -> None:
    """Close all connections of this thread, which is about to end."""
    _log_failure(configured_db().connections.close_all)


def _log_failure(close: Callable[[], object]) -> None:
    try:
        close()
    except Exception:  # the batch may have committed, so its callers must still get their results
        log.warning("could not close the database connections of a batch's thread", exc_info=True)
