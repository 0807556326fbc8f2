"""Take a group through a rolling deploy, on Redis and on ZooKeeper: ``python -m bench.scale.deploy``.

Each member has its own client and its own ring, with the default timeouts. A tenth is replaced at a time: the
new members join, and then the old ones drain and leave. It takes about four minutes.

The members of a process share its event loop. If they are too many, each step of a new connection waits until all their
rings are rebuilt, and a join can fail. So the table has the longest stall of a loop.
"""

import argparse
import asyncio
import contextlib
import multiprocessing
import os
import time
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from threading import Barrier

from holdfast import LeaseLost, Rendezvous, Unavailable, aio

from ..common import machine
from ..common.tables import table
from ..soak.sites import serving
from .costs import metering

LOWEST_PRIORITY = 19
WAVES = 10
IDLE_S = 15.0
SETTLE_S = 5.0
TICK_S = 0.25
TIMEOUT_S = 300.0
STARTS = 3
FAULTS = ("failed starts", "lost leases", "late rings", "wrong rings")
"""A ring is late if it has a member whose drain has returned, and wrong unless it ends with the new members alone."""


class Member:
    """One server of the fleet."""

    def __init__(self, url: str, name: str) -> None:
        self.name = name
        self._url = url

    async def start(self, faults: Counter[str]) -> None:
        """Join and make the ring. Start again after a failure, as a supervisor would, and count that."""
        for _ in range(STARTS - 1):
            try:
                return await self._start()
            except Unavailable:
                faults["failed starts"] += 1
                await self.client.aclose()
        return await self._start()

    async def _start(self) -> None:
        self.client = aio.connect(self._url)
        group = self.client.group("web")
        self.membership = await group.join(self.name.encode())
        # All members share this machine, which could not rebuild a HashRing for each at every change.
        self.ring = await group.ring(Rendezvous())

    async def stop(self, faults: Counter[str]) -> None:
        faults["lost leases"] += await self.membership.wait_lost(0)
        self.ring.close()
        with contextlib.suppress(LeaseLost):
            await self.membership.release()
        await self.client.aclose()


async def _note_stalls(stalls_s: list[float]) -> None:
    while True:
        due = time.monotonic() + TICK_S
        await asyncio.sleep(TICK_S)
        stalls_s.append(time.monotonic() - due)


async def _serve(url: str, size: int, numbers: range, phases: Barrier, stalls_s: list[float]) -> Counter[str]:
    ticker = asyncio.create_task(_note_stalls(stalls_s))
    faults = Counter[str]()
    members = [Member(url, f"old-{number}") for number in numbers]
    for member in members:
        await member.start(faults)
    await asyncio.to_thread(phases.wait)  # all have joined
    await asyncio.to_thread(phases.wait)  # the deploy begins
    for wave in range(WAVES):
        old = members[wave::WAVES]
        new = members[wave::WAVES] = [Member(url, f"new-{number}") for number in numbers[wave::WAVES]]
        await asyncio.gather(*(member.start(faults) for member in new))
        await asyncio.gather(*(member.membership.drain() for member in old))
        faults["late rings"] += sum(any(gone.name in member.ring for gone in old) for member in members)
        await asyncio.gather(*(member.stop(faults) for member in old))
    await asyncio.to_thread(phases.wait)  # the deploy is over
    ticker.cancel()
    await asyncio.sleep(SETTLE_S)
    expected = {f"new-{number}" for number in range(size)}
    faults["wrong rings"] = sum(set(member.ring.nodes) != expected for member in members)
    await asyncio.to_thread(phases.wait)  # all rings are checked
    await asyncio.gather(*(member.stop(faults) for member in members))
    return faults


def serve(url: str, size: int, numbers: range, phases: Barrier) -> tuple[Counter[str], float]:
    """Run the members with these ``numbers``. Return their `FAULTS`, and the longest stall of their loop."""
    # A real server has a core of its own. As an equal of 30 busy processes, it would get a fifteenth of one.
    os.nice(LOWEST_PRIORITY)
    stalls_s = [0.0]
    try:
        return asyncio.run(_serve(url, size, numbers, phases, stalls_s)), max(stalls_s)
    except BaseException as error:
        error.add_note(f"The event loop had stalled for up to {max(stalls_s):.1f} s.")
        traceback.print_exc()  # the others only learn that the barrier is broken
        phases.abort()
        raise


def deploy(engine: str, size: int, processes: int) -> list[str]:
    """Start ``engine``, replace ``size`` members, and return a row of the table."""
    context = multiprocessing.get_context("spawn")
    with (
        serving(engine) as site,
        metering(engine, site) as busy_s,
        context.Manager() as manager,
        ProcessPoolExecutor(processes, context) as pool,
    ):
        phases = manager.Barrier(processes + 1, timeout=TIMEOUT_S)
        runs = [
            pool.submit(serve, site.url, size, range(process, size, processes), phases) for process in range(processes)
        ]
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
        faults, stalls_s = zip(*(run.result() for run in runs), strict=True)
    counts = [str(sum(found[fault] for found in faults)) for fault in FAULTS]
    return [engine, f"{idle_share:.1%}", f"{deploy_share:.1%}", f"{took_s:.0f} s", f"{max(stalls_s):.1f} s", *counts]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engines", nargs="*", default=["redis", "zookeeper"])
    parser.add_argument("--members", type=int, default=300)
    parser.add_argument("--processes", type=int, default=30)
    options = parser.parse_args()
    rows = [deploy(engine, options.members, options.processes) for engine in options.engines]
    print(machine() + "\n")
    print(table(["engine", "server's core, idle", "in the deploy", "deploy", "longest stall", *FAULTS], rows))


if __name__ == "__main__":
    main()
