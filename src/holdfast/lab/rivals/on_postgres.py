"""PostgreSQL's advisory lock, used with psycopg. A session holds it until its connection ends."""

from importlib import import_module
from typing import Any

from .base import AdapterOptions

KEY = 4242
CONNECT_S = 5


class AdvisoryRival:
    """An adapter for PostgreSQL's advisory locks, so that tests can compare them with holdfast's locks."""

    def __init__(self, given: AdapterOptions) -> None:
        self._psycopg: Any = import_module("psycopg")
        self._connection = self._psycopg.connect(given.url, autocommit=True, connect_timeout=CONNECT_S)

    def acquire(self, timeout_s: float) -> bool:
        self._connection.execute(f"SET lock_timeout = '{int(timeout_s * 1000)}'")
        try:
            self._connection.execute("SELECT pg_advisory_lock(%s)", (KEY,))
        except self._psycopg.errors.LockNotAvailable:
            return False
        return True

    def release(self) -> bool:
        try:
            return bool(self._connection.execute("SELECT pg_advisory_unlock(%s)", (KEY,)).fetchone()[0])
        except self._psycopg.OperationalError:  # the connection was lost, which already released the lock
            return False

    def lost_at(self) -> float | None:
        return None

    def close(self) -> None:
        self._connection.close()
