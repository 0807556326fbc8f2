"""Measure what it costs a Redis server when one more client joins a group that divides partitions
of work among its members.

For each group size, clients first join concurrently until the group has that size. Then a few more join one
at a time, and those joins are measured. Each waits until the partitions are spread evenly again. At the end,
all members leave together.

``python -m bench.members [SIZE …]`` prints a row for each group size. The costs come from the
statistics that Redis reports.
"""

from __future__ import annotations

import asyncio
import re
import sys
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

from holdfast import aio
from holdfast.lab.servers.redis import RedisServer

from .common import machine, serving

COUNT = 512
PATIENCE_S = 120.0
REST_S = 0.5
"""The seconds to pause after clients have joined the group, before the server's statistics are read. Meanwhile the
clients finish writing and reading the new assignment of partitions.
"""
SIZES = (10, 30, 100, 300)
SAMPLE = 5
"""How many joins are measured at each group size. The new clients join the group one at a time."""


class Spent(NamedTuple):
    """A Redis server's usage counters: the number of script calls, the microseconds spent in scripts,
    and the total CPU seconds.
    """

    scripts: int
    scripts_us: int
    cpu_s: float

    def since(self, before: Spent) -> Spent:
        """Return how much each counter has grown since the earlier snapshot ``before``."""
        return Spent(self.scripts - before.scripts, self.scripts_us - before.scripts_us, self.cpu_s - before.cpu_s)


def spent(server: RedisServer) -> Spent:
    """Read a Redis server's usage counters: the number of script calls, the time spent in
    scripts, and the total CPU time.
    """
    info = server.command("INFO", "everything").decode()
    scripts = re.findall(r"cmdstat_eval(?:sha)?:calls=(\d+),usec=(\d+)", info)
    cpu_s = sum(float(one) for one in re.findall(r"used_cpu_(?:sys|user):([\d.]+)", info))
    return Spent(sum(int(calls) for calls, _ in scripts), sum(int(us) for _, us in scripts), cpu_s)


def is_shared(shares: Sequence[Any]) -> bool:
    """Return whether all partitions have an owner and are spread evenly, give or take one. Each item of ``shares`` has
    the partitions that one client owns.
    """
    sizes = [len(share.owned) for share in shares]
    return sum(sizes) == COUNT and max(sizes) - min(sizes) <= 1


async def shared(shares: Sequence[Any]) -> None:
    """Wait until all partitions are spread evenly over the clients, or raise `TimeoutError`. Each item of ``shares``
    has the partitions that one client owns.
    """
    give_up_at = time.monotonic() + PATIENCE_S
    while not is_shared(shares):
        if time.monotonic() > give_up_at:
            raise TimeoutError(f"{len(shares)} members do not own their shares after {PATIENCE_S:g} s")
        await asyncio.sleep(0.02)


async def run(server: RedisServer, sizes: Sequence[int]) -> None:
    """Measure the script calls and CPU time that ``server`` spends when a client joins a group that shares partitions.
    Print a row for each group size in ``sizes``.
    """
    print("| members | the next one: scripts | µs in them | ms of the server's processor | until it has its share |")
    print("| ---: | ---: | ---: | ---: | ---: |")
    clients: list[Any] = []
    shares: list[Any] = []

    async def join() -> None:
        clients.append(client := aio.connect(server.url, patience_s=PATIENCE_S))
        shares.append(await client.partitions("p", COUNT, ttl_s=PATIENCE_S).join())

    for size in sizes:
        await asyncio.gather(*(join() for _ in range(size - len(shares))))
        await shared(shares)
        await asyncio.sleep(REST_S)
        before, began = spent(server), time.monotonic()
        for _ in range(SAMPLE):
            await join()
            await shared(shares)
        took_s = time.monotonic() - began
        await asyncio.sleep(REST_S)
        cost = spent(server).since(before)
        print(
            f"| {size} | {cost.scripts / SAMPLE:,.0f} | {cost.scripts_us / SAMPLE:,.0f} "
            f"| {cost.cpu_s * 1000 / SAMPLE:,.1f} | {took_s / SAMPLE * 1000:,.0f} ms |",
            flush=True,
        )
    before, began = spent(server), time.monotonic()
    await asyncio.gather(*(share.leave() for share in shares))
    cost, took_s = spent(server).since(before), time.monotonic() - began
    print(f"\nall leave: {cost.scripts:,} scripts, {cost.scripts_us / 1000:,.0f} ms of the server, in {took_s:.1f} s")
    for client in clients:
        await client.aclose()


if __name__ == "__main__":
    print(machine() + "\n")
    with serving(RedisServer) as server:
        asyncio.run(run(server, [int(size) for size in sys.argv[1:]] or SIZES))
