"""Take a group through a rolling deploy, on Redis and on ZooKeeper: ``python -m bench.scale.deploy``.

Each member has its own client and its own ring, with the default timeouts. A tenth is replaced at a time: the
new members join, and then the old ones drain and leave. It takes about four minutes.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import multiprocessing
import time
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from threading import Barrier

from holdfast import LeaseLost, Rendezvous, aio

from ..common import machine
from ..common.tables import table
from ..soak.sites import serving
from .costs import metering

PROCESSES = 3
WAVES = 10
IDLE_S = 15.0
SETTLE_S = 5.0
TIMEOUT_S = 300.0
FAULTS = ("lost leases", "late rings", "wrong rings")
"""A ring is late if it has a member whose drain has returned, and wrong unless it ends with the new members alone."""


class Member:
    """One server of the fleet."""

    def __init__(self, url: str, name: str) -> None:
        self.name = name
        self.client = aio.connect(url)

    async def start(self) -> None:
        group = self.client.group("web")
        self.membership = await group.join(self.name.encode())
        # A hundred members share this event loop. Rebuilding a HashRing for each would stall it for over a second.
        self.ring = await group.ring(Rendezvous())

    async def stop(self, faults: Counter[str]) -> None:
        faults["lost leases"] += await self.membership.wait_lost(0)
        self.ring.close()
        with contextlib.suppress(LeaseLost):
            await self.membership.release()
        await self.client.aclose()


async def _serve(url: str, size: int, process: int, phases: Barrier) -> Counter[str]:
    numbers = range(process, size, PROCESSES)
    faults = Counter[str]()
    members = [Member(url, f"old-{number}") for number in numbers]
    for member in members:
        await member.start()
    await asyncio.to_thread(phases.wait)  # all have joined
    await asyncio.to_thread(phases.wait)  # the deploy begins
    for wave in range(WAVES):
        old = members[wave::WAVES]
        new = members[wave::WAVES] = [Member(url, f"new-{number}") for number in numbers[wave::WAVES]]
        await asyncio.gather(*(member.start() for member in new))
        await asyncio.gather(*(member.membership.drain() for member in old))
        faults["late rings"] += sum(any(gone.name in member.ring for gone in old) for member in members)
        await asyncio.gather(*(member.stop(faults) for member in old))
    await asyncio.to_thread(phases.wait)  # the deploy is over
    await asyncio.sleep(SETTLE_S)
    expected = {f"new-{number}" for number in range(size)}
    faults["wrong rings"] = sum(set(member.ring.nodes) != expected for member in members)
    await asyncio.to_thread(phases.wait)  # all rings are checked
    await asyncio.gather(*(member.stop(faults) for member in members))
    return faults


def serve(url: str, size: int, process: int, phases: Barrier) -> Counter[str]:
    """Run one process's share of the members, and count their `FAULTS`."""
    try:
        return asyncio.run(_serve(url, size, process, phases))
    except BaseException:
        traceback.print_exc()  # the others only learn that the barrier is broken
        phases.abort()
        raise


def deploy(engine: str, size: int) -> list[str]:
    """Start ``engine``, replace ``size`` members, and return a row of the table."""
    context = multiprocessing.get_context("spawn")
    with (
        serving(engine) as site,
        metering(engine, site) as busy_s,
        context.Manager() as manager,
        ProcessPoolExecutor(PROCESSES, context) as pool,
    ):
        phases = manager.Barrier(PROCESSES + 1, timeout=TIMEOUT_S)
        runs = [pool.submit(serve, site.url, size, process, phases) for process in range(PROCESSES)]
        phases.wait()
        time.sleep(SETTLE_S)
        before_s = busy_s()
        time.sleep(IDLE_S)
        idle_share = (busy_s() - before_s) / IDLE_S

        phases.wait()
        before_s = busy_s()
        began = time.monotonic()
        phases.wait()
        took_s = time.monotonic() - began
        deploy_share = (busy_s() - before_s) / took_s
        phases.wait()
        counts = [str(sum(run.result()[fault] for run in runs)) for fault in FAULTS]
    return [engine, f"{idle_share:.1%}", f"{deploy_share:.1%}", f"{took_s:.0f} s", *counts]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engines", nargs="*", default=["redis", "zookeeper"])
    parser.add_argument("--members", type=int, default=300)
    options = parser.parse_args()
    rows = [deploy(engine, options.members) for engine in options.engines]
    print(machine() + "\n")
    print(table(["engine", "server's core, idle", "in the deploy", "deploy", *FAULTS], rows))


if __name__ == "__main__":
    main()
