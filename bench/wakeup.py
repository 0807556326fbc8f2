"""Measure how long a hand-over takes on SQLite, from one process that releases a lock to another one that waits.

*wake-up* is the time from the commit, before the signal is sent, until ``acquire`` has returned in the other process.
*hand-over* begins with the call of ``release``, so it includes the transaction. For comparison, a process reads a byte
from a pipe. Both processes use one clock, the measurements take turns, and the waiter is always asleep before.
"""

from __future__ import annotations

import asyncio
import itertools
import multiprocessing
import os
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from multiprocessing.connection import Connection
from typing import Any

import holdfast
from holdfast import aio
from holdfast._util.numbers import percentile
from holdfast.engines.sqlite.signals import SignalSocket
from holdfast.model import ADMITTED, Signal

ASLEEP_S = 0.004
"""Seconds to pause after telling the other process to wait for a lock or pipe. By then it is assumed to be blocked."""

APIS = ("threads", "asyncio")
PIPES = ("pipe", "pipe, asyncio")


def now() -> float:
    """Return the time by a clock that all processes of a machine share."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


class Api:
    """A synchronous wrapper around a holdfast lock, so that one benchmark can drive both of holdfast's APIs.

    ``kind`` selects the API: "threads" or "asyncio".
    """

    def __init__(self, kind: str, url: str) -> None:
        self._runner = asyncio.Runner() if kind == "asyncio" else None
        self._client: Any = (aio if self._runner else holdfast).connect(url)
        self._lock = self._client.lock("wakeup", ttl_s=30.0)

    def run(self, call: Callable[[], Any]) -> Any:
        """Call a function, and return its result and the time at which it returned."""

        async def awaited() -> tuple[Any, float]:
            return await call(), now()

        return self._runner.run(awaited()) if self._runner else (call(), now())

    def acquire(self) -> tuple[Any, float]:
        lease, at = self.run(self._lock.acquire)
        return lease, at

    def release(self, lease: Any) -> None:
        self.run(lease.release)

    def close(self) -> None:
        self.run(self._client.aclose if self._runner else self._client.close)
        if self._runner:
            self._runner.close()


def waiter(control: Connection, pipe: int, url: str) -> None:
    """Run the benchmark's child process, which blocks on a lock or a pipe and reports when it wakes up.

    The parent process sends its commands over ``control``.
    """
    apis = {kind: Api(kind, url) for kind in APIS}
    with asyncio.Runner() as runner:
        serve(control, pipe, apis, runner)
    for api in apis.values():
        api.close()


def serve(control: Connection, pipe: int, apis: dict[str, Api], runner: asyncio.Runner) -> None:
    """Execute the parent process's commands from ``control``, until an empty one arrives.

    Each command says what to block on: acquiring a lock, or reading a byte from ``pipe``. The reply is the time at
    which this process woke up.
    """
    while order := control.recv():
        control.send("about to wait")
        if order == "pipe":
            os.read(pipe, 1)
            control.send(now())
        elif order == "pipe, asyncio":
            control.send(runner.run(read_on_loop(pipe)))
        else:
            lease, awake_at = apis[order].acquire()
            apis[order].release(lease)
            control.send(awake_at)


async def read_on_loop(pipe: int) -> float:
    """Read one byte from the file descriptor ``pipe`` using asyncio, and return the time at which the task woke up."""
    loop = asyncio.get_running_loop()
    came = loop.create_future()
    loop.add_reader(pipe, lambda: came.set_result(os.read(pipe, 1)))
    await came
    awake_at = now()
    loop.remove_reader(pipe)
    return awake_at


def apart(*pids: int | None) -> None:
    """Pin each process in ``pids`` to a different CPU core, as far as there are enough cores.

    On a shared core, a lock's waiter could not run until the releasing process sleeps. That delay
    would distort the measurement.
    """
    if hasattr(os, "sched_setaffinity"):
        for pid, core in zip(pids, itertools.cycle(sorted(os.sched_getaffinity(0)))):
            os.sched_setaffinity(pid or 0, {core})


class Sent:
    """Records when this process last started to send a "lock granted" notification to a waiting process.

    Creating an instance patches `SignalSocket.send`, which then stores the time in ``at``.
    """

    def __init__(self) -> None:
        self.at: float | None = None
        send = SignalSocket.send

        def noting(post: SignalSocket, inbox: str, signals: Sequence[Signal]) -> bool:
            if signals[0].kind == ADMITTED:
                self.at = now()
            return send(post, inbox, signals)

        SignalSocket.send = noting  # type: ignore[method-assign,assignment]


def measure(rounds: int, per_round: int) -> dict[str, list[list[float]]]:
    """Measure how many microseconds a waiting process takes to wake up, for SQLite locks and for a plain pipe.

    The result maps each scenario's name to ``rounds`` lists of samples. Each list has up to ``per_round`` samples.
    """
    found: dict[str, list[list[float]]] = {name: [] for name in PIPES}
    for kind in APIS:
        found[f"wake-up, {kind}"], found[f"hand-over, {kind}"] = [], []
    sent = Sent()
    with tempfile.TemporaryDirectory() as folder:
        url = f"sqlite://{folder}/wakeup.db"
        context = multiprocessing.get_context("fork")
        readable, writable = os.pipe()
        control, theirs = context.Pipe()
        child = context.Process(target=waiter, args=(theirs, readable, url))
        child.start()
        apart(os.getpid(), child.pid)
        apis = {kind: Api(kind, url) for kind in APIS}

        def asleep(order: str) -> None:
            control.send(order)
            control.recv()
            time.sleep(ASLEEP_S)

        def by_pipe(reader: str) -> None:
            asleep(reader)
            started = now()
            os.write(writable, b"x")
            times[reader].append(control.recv() - started)

        def by_lock(kind: str) -> None:
            lease, _ = apis[kind].acquire()
            asleep(kind)
            sent.at, started = None, now()
            apis[kind].release(lease)
            awake_at = control.recv()
            # If no notification was sent, the other process was not waiting yet, so discard the sample.
            if sent.at is not None:
                times[f"wake-up, {kind}"].append(awake_at - sent.at)
                times[f"hand-over, {kind}"].append(awake_at - started)

        for _ in range(rounds + 1):
            times: dict[str, list[float]] = {name: [] for name in found}
            for _ in range(per_round):
                for reader in PIPES:
                    by_pipe(reader)
                for kind in APIS:
                    by_lock(kind)
            for name, values in times.items():
                found[name].append([value * 1e6 for value in values])
        control.send(None)
        child.join()
        for api in apis.values():
            api.close()
    return {name: each[1:] for name, each in found.items()}


def table(found: dict[str, list[list[float]]]) -> str:
    """Return a Markdown table of the median and p99 wake-up latency for each scenario in ``found``.

    The table also compares each median with a baseline from the same round: waking a process by writing to a pipe.
    """
    lines = ["| | p50 µs | p99 µs | p50 × the pipe's | least … most |", "| --- | ---: | ---: | ---: | ---: |"]
    base = [percentile(values, 0.5) for values in found["pipe"]]
    for name, each in found.items():
        ratios = [percentile(values, 0.5) / pipe for values, pipe in zip(each, base, strict=True)]
        whole = [value for values in each for value in values]
        lines.append(
            f"| {name} | {percentile(whole, 0.5):.0f} | {percentile(whole, 0.99):.0f} | "
            f"{statistics.median(ratios):.2f} | {min(ratios):.2f} … {max(ratios):.2f} |"
        )
    return "\n".join(lines) + "\n"


def waiting_cpu(kind: str, control: Connection, url: str, seconds: float) -> None:
    """Measure the fraction of a CPU core that this process uses while it waits ``seconds`` seconds for a busy lock.

    ``kind`` selects the API: "threads" or "asyncio". The process sends the result over ``control``, and then exits.
    """
    api = Api(kind, url)
    threading.Thread(target=api.acquire, daemon=True).start()
    time.sleep(1.0)
    used, began = time.process_time(), now()
    time.sleep(seconds)
    control.send((time.process_time() - used) / (now() - began))
    os._exit(0)


def cpu_table(seconds: float) -> str:
    """Return a table of how much CPU a process uses while it waits for a lock that another process holds.

    The blocking API and the asyncio API are each measured for ``seconds`` seconds.
    """
    lines = ["| waits for a lock that another process keeps | % of a core |", "| --- | ---: |"]
    context = multiprocessing.get_context("spawn")
    with tempfile.TemporaryDirectory() as folder, holdfast.connect(f"sqlite://{folder}/wakeup.db") as holder:
        holder.lock("wakeup", ttl_s=60.0).acquire()
        for kind in APIS:
            control, theirs = context.Pipe()
            child = context.Process(target=waiting_cpu, args=(kind, theirs, f"sqlite://{folder}/wakeup.db", seconds))
            child.start()
            lines.append(f"| {kind} | {control.recv() * 100:.2f} |")
            child.join()
    return "\n".join(lines) + "\n"


def main(rounds: int = 7, per_round: int = 200) -> str:
    return "\n".join(["### Embedded: waking a waiter", "", table(measure(rounds, per_round)), cpu_table(5.0)])


if __name__ == "__main__":
    print(main(*map(int, sys.argv[1:])))
