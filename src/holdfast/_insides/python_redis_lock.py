"""Reads the settings of a lock of python-redis-lock. That library is not imported."""

from typing import Any


def expire_s(lock: Any) -> int | None:
    seconds: int | None = lock._expire
    return seconds


def socket_timeout_s(lock: Any) -> float | None:
    seconds: float | None = lock._client.connection_pool.connection_kwargs.get("socket_timeout")
    return seconds
