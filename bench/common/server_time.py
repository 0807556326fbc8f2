"""Measure the time that a server spends on requests: its CPU time, and on Redis also the time executing commands.

Redis executes one command at a time, so all other clients must wait while a lock's command runs. The rest of the CPU
time goes into reading requests, sending replies and waking up. That overhead is about the same for every request.
"""

import contextlib
import os
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from holdfast.lab.servers import ServerProcess

PROCESSES: dict[str, list[int]] = {}
"""The ids of the processes that the benchmark has started, by the URL of their server."""

type CommandTimes = Mapping[str, tuple[int, float]]
"""How often each command was executed, and the µs that this took in total."""


class ServerTime(NamedTuple):
    """A server's total CPU time since it started, and how long it has spent executing each command."""

    cpu_s: float
    commands: CommandTimes


def processes_of(*servers: ServerProcess) -> list[int]:
    """Return the process id of each server in ``servers``, skipping those that are not running."""
    return [server.process.pid for server in servers if server.process is not None]


def at_start(url: str, command_times: Callable[[str], CommandTimes] | None) -> ServerTime:
    """Read the CPU time and command statistics of the server at ``url``, at the start of a measurement.

    The CPU time is read last, so the cost of fetching the statistics stays outside the measurement.
    """
    commands = command_times(url) if command_times else {}
    return ServerTime(cpu_s(PROCESSES.get(url, ())), commands)


def at_end(url: str, command_times: Callable[[str], CommandTimes] | None) -> ServerTime:
    """Read the CPU time and command statistics of the server at ``url``, at the end of a measurement.

    The CPU time is read first, so the cost of fetching the statistics stays outside the measurement.
    """
    return ServerTime(cpu_s(PROCESSES.get(url, ())), command_times(url) if command_times else {})


def cpu_s(processes: Iterable[int]) -> float:
    """Return the total CPU seconds used by ``processes`` and their children, or 0 if the system is not Linux.

    Threads and children that have exited count too. Some locks open a new connection for every acquisition, and a
    server may handle each connection in a short-lived thread or process.
    """
    total = 0.0
    for process in processes:
        with contextlib.suppress(OSError):
            fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
            ended_children_s = (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
            # On Linux, `~process << 3 | 2` is the id of the clock that counts a process's CPU time.
            total += time.clock_gettime(~process << 3 | 2) + ended_children_s
            total += cpu_s(map(int, Path(f"/proc/{process}/task/{process}/children").read_text().split()))
    return total


def spent(before: ServerTime, after: ServerTime, sent: Counter[str], turns: int) -> dict[str, float]:
    """Return a server's CPU time and command execution time per lock acquisition, in microseconds.

    ``before`` and ``after`` are readings of the server's counters, taken ``turns`` acquisitions apart. ``sent`` says
    how often the clients send each command per acquisition. Commands that a script calls are not added, because the
    script's time already includes them.
    """
    found = {}
    if after.cpu_s:
        found["server CPU µs"] = max(0.0, after.cpu_s - before.cpu_s) / turns * 1e6
    if after.commands:
        found["in commands µs"] = sum(count * _mean_us(name, before, after) for name, count in sent.items())
    return found


def _mean_us(name: str, before: ServerTime, after: ServerTime) -> float:
    calls, us = after.commands.get(name, (0, 0.0))
    calls_before, us_before = before.commands.get(name, (0, 0.0))
    return (us - us_before) / (calls - calls_before) if calls > calls_before else 0.0
