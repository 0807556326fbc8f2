"""The time that servers spend on requests: their processor time, and on Redis also the time inside its commands.

Redis executes one command at a time, so the time inside commands is what a lock takes from everybody else. The rest of
the processor time is for reading requests, sending replies and waking up, which costs about the same for each request.
"""

from __future__ import annotations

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

CommandTimes = Mapping[str, tuple[int, float]]
"""How often each command was executed, and the µs that this took in total."""


class ServerTime(NamedTuple):
    """The time that a server has used since its start."""

    cpu_s: float
    commands: CommandTimes


def processes_of(*servers: ServerProcess) -> list[int]:
    """Return the ids of the main processes of servers that are running."""
    return [server.process.pid for server in servers if server.process is not None]


def at_start(url: str, command_times: Callable[[str], CommandTimes] | None) -> ServerTime:
    """Return the time that the server at ``url`` has used before a measurement, with the time to answer this."""
    commands = command_times(url) if command_times else {}
    return ServerTime(cpu_s(PROCESSES.get(url, ())), commands)


def at_end(url: str, command_times: Callable[[str], CommandTimes] | None) -> ServerTime:
    """Return the time that the server at ``url`` has used after a measurement, without the time to answer this."""
    return ServerTime(cpu_s(PROCESSES.get(url, ())), command_times(url) if command_times else {})


def cpu_s(processes: Iterable[int]) -> float:
    """Return the processor time of these processes and their children in seconds, or 0 if the system is not Linux.

    Threads and children that have ended are included, since some locks open a connection for each acquisition.
    """
    total = 0.0
    for process in processes:
        with contextlib.suppress(OSError):
            fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
            ended_children_s = (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
            total += time.clock_gettime(~process << 3 | 2) + ended_children_s  # the id of the process's CPU clock
            total += cpu_s(map(int, Path(f"/proc/{process}/task/{process}/children").read_text().split()))
    return total


def spent(before: ServerTime, after: ServerTime, sent: Counter[str], turns: int) -> dict[str, float]:
    """Return the µs that a server has spent on each of ``turns`` acquisitions, by kind.

    ``sent`` says how many of each command the clients send for one acquisition. Commands inside scripts are left out,
    since the time of the script contains theirs.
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
