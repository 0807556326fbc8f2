"""The ancestors that may be waiting for this process. `run` needs them to refuse a deadlock. Linux only."""

import contextlib
import os
from pathlib import Path

from .guard import GUARD_COMMAND
from .process_table import command_line, look_up


def waiting_ancestors() -> list[int]:
    """Return the process ids of this process's parent, of the parent's parent, and so on.

    The list ends at a process that was detached with ``setsid``. Its parent does not wait for it as a rule, and is
    often just the `run` that has adopted it as an orphan. The list goes on only if the kernel shows such a wait.
    """
    found = list[int]()
    process = look_up(os.getpid())
    while process is not None and (parent := look_up(process.parent)):
        # ``script`` and ``sudo`` begin a session only to give their command a terminal, and stay with the command.
        is_detached = process.session != parent.session and not process.has_terminal
        if is_detached and not _waits_only_for(parent.pid, process.pid):
            break
        found.append(parent.pid)
        process = parent
    return found


def _waits_only_for(parent: int, child: int) -> bool:
    """Return whether ``parent`` sleeps in wait(2), and no other child than ``child`` can wake it, as in ``setsid -w``.

    The guard of a `run` does not count, since it never ends first. Return False if /proc does not tell.
    """
    folder = Path(f"/proc/{parent}")
    try:
        # A shell that runs short commands has no other child between two of them, and is in wait(2) a moment later.
        # Equal counts prove that the parent has not run between the reads.
        switches = _context_switches(folder)
        children = _children(folder)
        is_in_wait = (folder / "wchan").read_bytes() == b"do_wait"
        has_slept = _context_switches(folder) == switches
    except OSError:
        return False
    commands = [pid for pid in children if command_line(pid)[: len(GUARD_COMMAND)] != GUARD_COMMAND]
    return is_in_wait and has_slept and commands == [child]


def _children(folder: Path) -> list[int]:
    """Return the children of the process of ``folder``, including those that have ended and are not yet collected."""
    children = list[int]()
    for thread in (folder / "task").iterdir():
        with contextlib.suppress(OSError):  # the thread has ended, or this kernel does not list children
            children += map(int, (thread / "children").read_bytes().split())
    return children


def _context_switches(folder: Path) -> list[bytes]:
    """Return the lines that count how often the process of ``folder`` has left a processor."""
    return [line for line in (folder / "status").read_bytes().splitlines() if b"ctxt_switches" in line]
