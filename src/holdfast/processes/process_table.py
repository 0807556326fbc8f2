"""The processes of this machine, as Linux lists them in /proc."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple


class ProcessState(NamedTuple):
    """The status of a process, as Linux reports it in /proc.

    ``start`` is its start time, which tells it apart from any later process that reuses the same ``pid``.
    """

    pid: int
    state: str
    parent: int
    group: int
    start: str

    @property
    def has_ended(self) -> bool:
        """Whether the process is a zombie, whose parent has not collected its exit status yet."""
        return self.state in ("Z", "X")


def _read(stat: Path) -> ProcessState | None:
    """Return a process's id, state, parent, process group and start time, or None if the process no longer exists.

    ``stat`` is the path of its file /proc/PID/stat.
    """
    try:
        state, parent, group, *others = stat.read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return None
    return ProcessState(int(stat.parent.name), state, int(parent), int(group), others[16])


def _processes() -> Iterator[ProcessState]:
    """Yield all processes that this one can see, zombies included."""
    for stat in Path("/proc").glob("[0-9]*/stat"):
        if (found := _read(stat)) is not None:
            yield found


def is_group_running(group: int) -> bool:
    """Return whether a process group has running members. Zombies are ignored on Linux, but count
    as running on other systems.
    """
    return sys.platform != "linux" or any(one.group == group and not one.has_ended for one in _processes())


def children() -> set[int]:
    """Return the ids of this process's children, zombies included. Linux only."""
    ours = os.getpid()
    return {one.pid for one in _processes() if one.parent == ours}


def ancestors() -> list[int]:
    """Return the process ids of this process's parent, of the parent's parent, and so on. Linux only."""
    parents = {one.pid: one.parent for one in _processes()}
    found: list[int] = []
    pid = parents.get(os.getpid(), 0)
    while pid:
        found.append(pid)
        pid = parents.get(pid, 0)
    return found


def process_start(pid: int) -> str | None:
    """Return the start time of the process ``pid`` as a string, which tells it apart from later processes that reuse
    the id. Return an empty string if no such process runs.

    Return None on systems other than Linux, which do not provide this information.
    """
    if not os.path.exists("/proc/self/stat"):
        return None
    found = _read(Path(f"/proc/{pid}/stat"))
    return "" if found is None or found.has_ended else found.start


def process_space() -> int | None:
    """Return the id of this process's Linux PID namespace, or None if the system does not report one."""
    try:
        return os.stat("/proc/self/ns/pid").st_ino
    except OSError:
        return None
