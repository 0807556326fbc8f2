"""The processes of this machine, as Linux lists them in /proc, and those among them that belong to a command.

The guard runs this file without the rest of holdfast, so it imports only the standard library.
"""

import contextlib
import os
import signal
import sys
import time
from collections.abc import Collection, Iterable
from typing import NamedTuple

TAGS_VARIABLE = "HOLDFAST_MARKS"
"""The variable by which a command's processes are known after their parents have ended. Nested commands add a word."""

PACE_S = 0.02
"""The pause between two looks at processes that are being stopped."""


class ProcessState(NamedTuple):
    """A process that has not ended. ``start``, in clock ticks, tells it apart from a later one with its ``pid``."""

    start: int
    pid: int
    parent: int = 0
    group: int = 0
    is_stopped: bool = False
    session: int = 0
    has_terminal: bool = False


def _read(pid: int | str, name: str) -> bytes:
    try:
        with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""


def look_up(pid: int) -> ProcessState | None:
    """Return the state of a process, or None if it has ended."""
    # These are the fields after the program's name, which may itself contain parentheses. See proc_pid_stat(5).
    fields = _read(pid, "stat").rpartition(b")")[2].split()
    if not fields:
        return None
    state = fields[0]
    # A process whose first thread has ended looks like a zombie while the others run.
    threads = int(fields[17])
    if state in b"ZX" and threads < 2:
        return None
    return ProcessState(
        start=int(fields[19]),
        pid=pid,
        parent=int(fields[1]),
        group=int(fields[2]),
        is_stopped=state in b"Tt",
        session=int(fields[3]),
        has_terminal=int(fields[4]) != 0,
    )


def tick() -> int:
    """Return the start that a new process would have."""
    return int(time.clock_gettime(time.CLOCK_BOOTTIME) * os.sysconf("SC_CLK_TCK")) if sys.platform == "linux" else 0


def has_table() -> bool:
    """Return whether /proc is there, and belongs to this process's PID namespace."""
    return sys.platform == "linux" and _read("self", "stat").startswith(b"%d " % os.getpid())


def _parents_first(processes: Iterable[ProcessState]) -> list[ProcessState]:
    """Sort processes by their start, and put each after its parent.

    A child is often found only through its parent, and a shell that sees its child killed runs its next command. The
    start does not order the processes of one tick, and neither do their ids, which wrap around.
    """
    unplaced = {process.pid: process for process in sorted(processes)}
    placed = list[ProcessState]()
    for pid in list(unplaced):
        lineage = list[ProcessState]()
        process = unplaced.pop(pid, None)
        while process is not None:
            lineage.append(process)
            process = unplaced.pop(process.parent, None)
        placed.extend(reversed(lineage))
    return placed


class ProcessTable:
    """The processes that were started at the tick ``since`` or later, parents first, and their tags."""

    def __init__(self, since: int = 0) -> None:
        found = (look_up(int(name)) for name in os.listdir("/proc") if name.isdigit())
        recent = (process for process in found if process is not None and process.start >= since)
        self.processes = _parents_first(recent)
        self._tags: dict[int, list[bytes]] = {}

    def tags(self, pid: int) -> list[bytes]:
        if pid not in self._tags:
            value = (b"\0" + _read(pid, "environ")).partition(f"\0{TAGS_VARIABLE}=".encode())[2]
            self._tags[pid] = value.partition(b"\0")[0].split()
        return self._tags[pid]


class Family:
    """The processes of one command: ``pid``, those with its ``tag``, and their children and process groups.

    From the tick ``adopted_since`` on, so are this process's children, unless they are ``spared`` or another command's.
    """

    def __init__(self, tag: str, pid: int, adopted_since: int | None = None, spared: Collection[int] = ()) -> None:
        self._tag = tag.encode()
        self._pid = pid
        self._adopted_since = adopted_since
        self._spared = spared
        # The start of each known process, also of an ended one while its group lasts.
        self._known: dict[int, int | None] = {pid: None} if pid else {}
        self._terminated: set[int] | None = None
        self._was_empty = False

    def find(self, table: ProcessTable | None) -> list[ProcessState]:
        """Return the members. Without a table, the command's group (a negative id) or the command stands for them."""
        if table is None:
            return [ProcessState(0, pid) for pid in (-self._pid, self._pid) if pid and send(pid, 0)][:1]
        known = self._known
        found = list[ProcessState]()
        for process in table.processes:
            if known.get(process.pid) not in (None, process.start):
                del known[process.pid]  # the id now belongs to another process
            is_related = process.pid in known or process.parent in known or process.group in known
            if process.pid not in self._spared and (is_related or self._is_tagged(process, table.tags(process.pid))):
                known[process.pid] = process.start
                found.append(process)
        self._known = {pid: known[pid] for process in found for pid in (process.pid, process.group) if pid in known}
        return found

    def _is_tagged(self, process: ProcessState, tags: list[bytes]) -> bool:
        if self._tag in tags:
            return True
        is_adopted = (
            process.parent == os.getpid() and self._adopted_since is not None and process.start >= self._adopted_since
        )
        # All tags of this holdfast begin alike. An orphan with such a tag belongs to another of its commands.
        our_prefix = self._tag.partition(b".")[0]
        return is_adopted and not any(tag.startswith(our_prefix) for tag in tags)

    def end(self, table: ProcessTable | None, *, kills: bool) -> bool:
        """Send SIGKILL to the members, or SIGTERM once to each. Call this again until it returns True: none is left."""
        members = self.find(table)
        pids = {process.pid for process in members}
        is_first = self._terminated is None
        self._terminated = self._terminated or set()
        # A signal to the group also reaches what was forked since the table was read.
        group = self._pid if is_first and any(process.group == self._pid for process in members) else 0
        if group:
            send(-group, signal.SIGKILL if kills else signal.SIGTERM)
        for process in members:
            if kills:
                send(process.pid, signal.SIGKILL)
            # What a member starts after its SIGTERM is its way of cleaning up.
            elif process.pid not in self._terminated and (is_first or process.parent not in pids):
                self._terminated.add(process.pid)
                if not group or process.group != group:
                    send(process.pid, signal.SIGTERM)
                # A suspended process cannot handle SIGTERM. Without a table, any member may be suspended.
                if process.is_stopped or table is None:
                    send(process.pid, signal.SIGCONT)
        # One table can miss a process whose parent forked and ended while it was read.
        was_empty = self._was_empty
        self._was_empty = not members
        return was_empty and not members


def send(pid: int, signum: int) -> bool:
    """Send a signal to a process, or to the group ``-pid``. Return whether it exists, even as another user's."""
    try:
        with contextlib.suppress(PermissionError):
            os.kill(pid, signum)
    except ProcessLookupError:
        return False
    return True


def guard(notes: int, since: int) -> None:
    """End the commands of a holdfast that has died. ``notes`` is the descriptor of the file that `Guard` wrote."""
    began = time.clock_gettime(time.CLOCK_MONOTONIC)
    left = dict[Family, float]()
    for line in os.pread(notes, os.fstat(notes).st_size, 0).replace(b"\0", b"").decode().splitlines():
        tag, pid, grace_s, deadline = line.split()
        left[Family(tag, int(pid))] = min(began + float(grace_s), float(deadline))
    while left:
        table = ProcessTable(since)
        now = time.clock_gettime(time.CLOCK_MONOTONIC)
        left = {family: kill_at for family, kill_at in left.items() if not family.end(table, kills=now >= kill_at)}
        time.sleep(PACE_S)


def command_line(pid: int) -> list[str]:
    """Return the words that a process was started with. Linux only."""
    return os.fsdecode(_read(pid, "cmdline")).split("\0")


def process_start(pid: int) -> str:
    """Return the start time of the process ``pid``, or "" if none runs. Linux only."""
    found = look_up(pid)
    return "" if found is None else str(found.start)


def process_space() -> int | None:
    """Return the id of this process's Linux PID namespace, or None if the system does not report one."""
    try:
        return os.stat("/proc/self/ns/pid").st_ino
    except OSError:
        return None
