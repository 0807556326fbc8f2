"""Measures how soon a waiter gets the lock of a child process that is killed."""

from __future__ import annotations

import contextlib
import multiprocessing
import threading
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Any

from ...errors import HoldfastError
from ...lab.bench.worker import interrupts_held_back
from ...sync import connect

ASLEEP_S = 0.15
"""How long after the waiter's start the holder is killed. By then the waiter is in the queue."""
PATIENCE_S = 120.0


def takeover_s(url: str, *, ttl_s: float | None = None, namespace: str = "", name: str = "taken over") -> float:
    """Kill a holder, and return the time until a waiter has its lock. ``ttl_s`` overrides the URL's, or else 15 s."""
    context = multiprocessing.get_context("spawn")
    connection, child_connection = context.Pipe()
    holder = context.Process(target=_hold, args=(url, ttl_s, namespace, name, child_connection), daemon=True)
    with connect(url, namespace=namespace, scope="machine") as client:
        lock = client.lock(name, timeout_s=PATIENCE_S, **_ttl_argument(ttl_s))
        with interrupts_held_back():
            holder.start()
        child_connection.close()
        killed: list[float] = []
        killer = threading.Timer(ASLEEP_S, _kill, (holder, killed.append))
        try:
            if not connection.poll(PATIENCE_S) or _receive(connection) != "held":
                raise HoldfastError("the measurement failed: the process that should hold the lock did not acquire it")
            killer.start()
            with lock:
                return time.monotonic() - killed[0]
        finally:
            killer.cancel()
            holder.kill()
            holder.join()
            connection.close()


def _ttl_argument(ttl_s: float | None) -> dict[str, Any]:
    return {} if ttl_s is None else {"ttl_s": ttl_s}


def _receive(connection: Connection) -> object:
    with contextlib.suppress(EOFError):
        return connection.recv()
    return None


def _hold(url: str, ttl_s: float | None, namespace: str, name: str, connection: Connection) -> None:
    with connect(url, namespace=namespace, scope="machine") as client, client.lock(name, **_ttl_argument(ttl_s)):
        connection.send("held")
        with contextlib.suppress(EOFError):
            connection.recv()  # hold the lock until this process is killed


def _kill(holder: BaseProcess, report: Callable[[float], None]) -> None:
    report(time.monotonic())
    holder.kill()
