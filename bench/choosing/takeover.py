"""Measures how soon a waiter gets the lock of a child process that is killed."""

import contextlib
import multiprocessing
import os
import statistics
import threading
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Any

from holdfast.errors import HoldfastError
from holdfast.lab.bench.worker import interrupts_held_back
from holdfast.sync import connect

TTL_S = 2.0
"""The TTL for measuring a takeover: the shortest that every engine supports."""
SESSION_TTL_S = 1.75
"""The same on ZooKeeper, where it follows from the shortest session timeout that a default server allows."""
ASLEEP_S = 0.15
"""How long after the waiter's start the holder is killed. By then the waiter is in the queue."""
PATIENCE_S = 120.0


def measure(url: str, kills: int) -> dict[str, float]:
    """Return the shortest TTL of the engine at ``url``, and the median time of ``kills`` takeovers with it."""
    namespace = f"holdfast-choose-{os.getpid()}"
    with connect(url, namespace=namespace, scope="machine") as client:
        has_session_ttl = client.capabilities.ttl_s is not None
    url, ttl_s = (with_session_ttl(url), None) if has_session_ttl else (url, TTL_S)
    taken = [takeover_s(url, ttl_s=ttl_s, namespace=namespace, name=f"taken over {one}") for one in range(kills)]
    return {"ttl_s": ttl_s or SESSION_TTL_S, "takeover_s": statistics.median(taken)}


def with_session_ttl(url: str) -> str:
    """Return a ZooKeeper URL with a short ``ttl_s``, which sets all its leases and so shortens the takeover."""
    bare = "&".join(
        part
        for part in url.partition("?")[2].split("&")
        if part and not part.startswith(("ttl_s=", "session_timeout_s="))
    )
    return f"{url.partition('?')[0]}?{bare}{'&' * bool(bare)}ttl_s={SESSION_TTL_S:g}"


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
