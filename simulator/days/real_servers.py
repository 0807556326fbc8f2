"""The servers of a day as real Redis processes. The plain way asks them with redis-py."""

import tempfile
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from holdfast import ShardedStore
from holdfast.lab.servers.redis import RedisServer

from .cache_drawing import EVICT, FLUSH, HANG, NAMES, RESTART, RESTORE, RESUME, SAVE, STOP, Day

EVICTING = "--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"


class RealServers:
    """The `Servers` of a day in real time."""

    def __init__(self, servers: dict[str, RedisServer]) -> None:
        self._servers = servers

    def now(self) -> float:
        return time.monotonic()

    def sleep(self, delay_s: float) -> None:
        time.sleep(delay_s)

    def undergo(self, event: str, name: str) -> None:
        server = self._servers[name]
        if event == RESTART:
            (server.folder / "dump.rdb").unlink(missing_ok=True)
        if event in (RESTART, RESTORE):
            server.restart()
        elif event in (SAVE, FLUSH):
            server.command("SAVE" if event == SAVE else "FLUSHALL")
        elif event == EVICT:
            for number in range(200):  # more than the server's memory holds
                server.command("SET", f"filler {number}", "x" * 20_000)
        else:
            {STOP: server.kill, HANG: server.pause, RESUME: server.resume}[event]()

    def open_cache(self, names: str, *, keep: bool, fail_fast: bool) -> ShardedStore:
        return ShardedStore.cache({name: self._servers[name].url for name in names}, keep=keep, fail_fast=fail_fast)

    def ask_plainly(self, name: str, timeout_s: float) -> tuple[bool, float]:
        began = self.now()
        port = self._servers[name].port
        try:
            with redis.Redis("127.0.0.1", port, socket_timeout=timeout_s, retry=Retry(NoBackoff(), 0)) as client:
                client.set("plain", b"value")
        except redis.RedisError:
            return False, self.now() - began
        return True, self.now() - began


@contextmanager
def real_servers(day: Day) -> Generator[RealServers]:
    """Start the servers that the day uses, on free loopback ports."""
    used = day.servers + "".join(step.servers for step in day.steps)
    with ExitStack() as stack:
        servers: dict[str, RedisServer] = {}
        for name in filter(used.__contains__, NAMES):
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            servers[name] = stack.enter_context(RedisServer(folder, *(EVICTING if day.evicts else ())))
        yield RealServers(servers)
