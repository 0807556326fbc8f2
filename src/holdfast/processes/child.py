"""Child processes: starting a command, sending it signals, and ending it with everything it started. POSIX only."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence

from ..clock import monotonic
from ..sync import Client
from .cannot_start import CannotStart
from .environment import inherited_files
from .process_table import children, is_group_running

KILL = getattr(signal, "SIGKILL", signal.SIGTERM)
"""The signal that kills a process unconditionally. Windows has no SIGKILL, but its SIGTERM has the same effect."""

PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36


class ChildProcess:
    """A command that runs as a child process.

    If there is no terminal, the child gets its own process group, so that it can be terminated together with
    everything it starts. If there is a terminal, the child stays in this process's group, so that it can
    read input and Ctrl-Z works.

    On Linux, the kernel sends ``orphan_signal`` to the child if this process is killed.
    """

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        client: Client,
        *,
        inherits: Sequence[int] = (),
        orphan_signal: int = signal.SIGTERM,
    ) -> None:
        # With the SQLite engine, an open file descriptor proves to other clients that this client is alive. Let the
        # subprocess inherit it, so that the client's locks stay held while the subprocess runs.
        lifeline = client.session.runtime.link.lifeline
        copies = () if lifeline is None else (os.dup(lifeline),)
        # The `preexec_fn` is built before the fork, so that the child has as little as possible
        # to do between fork and exec.
        before_exec = _die_with_parent(orphan_signal)
        self._grouped = terminal_group() is None
        try:
            self.process = subprocess.Popen(
                command,
                env=environment,
                pass_fds=(*copies, *inherits, *inherited_files()),
                preexec_fn=before_exec,  # noqa: PLW1509
                process_group=0 if self._grouped else None,
            )
        except OSError as error:
            raise CannotStart(command[0], error) from error
        finally:
            for copy in copies:
                os.close(copy)

    @property
    def pid(self) -> int:
        return self.process.pid

    def wait(self) -> int:
        """Wait for the child process to exit, and return its exit code as `subprocess` does.

        Meanwhile, reap any other children that exit. A program that runs as PID 1 in a container
        inherits all orphaned processes.
        """
        if sys.platform == "linux":
            with contextlib.suppress(ChildProcessError):  # raised if SIGCHLD is ignored: the kernel reaps children
                while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)) and ended.si_pid != self.pid:
                    os.waitpid(ended.si_pid, 0)
        return self.process.wait()

    def send(self, signum: int) -> None:
        """Send a signal to the command itself, but not to processes that it started."""
        # Avoid `Popen.send_signal`: if the command has ended, it would reap the process and take away the exit status
        # that `wait` is waiting for.
        if self.process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signum)

    def end(self, grace_s: float) -> None:
        """Send SIGTERM to the child's process group, and SIGKILL if a process still runs after ``grace_s``."""
        end_processes(self.send_all, grace_s)

    def left_behind(self) -> bool:
        """Return whether other processes in the child's process group are still running."""
        return self._grouped and self.send_all(0) and is_group_running(self.pid)

    def send_all(self, signum: int) -> bool:
        """Send a signal to the child's process group. Return False if no process is left in it."""
        if not self._grouped:
            self.send(signum)
            return self.process.returncode is None
        if self.process.returncode is not None:
            # Reap the zombies in the child's process group before signalling it. A zombie still accepts signals, which
            # would make the group look alive.
            with contextlib.suppress(ChildProcessError):
                while os.waitpid(-self.pid, os.WNOHANG)[0]:
                    pass
        return send_to_group(self.pid, signum)


def shell_code(returncode: int) -> int:
    """Convert an exit code of `subprocess` to a shell's, which is 128 + n after signal n."""
    return returncode if returncode >= 0 else 128 - returncode


def send_to_group(group: int, signum: int) -> bool:
    """Send a signal to a process group. Return False if no process is left in it."""
    try:
        # PermissionError means that the group still has processes, but they run as another user.
        with contextlib.suppress(PermissionError):
            os.killpg(group, signum)
    except ProcessLookupError:
        return False
    return True


def end_processes(send: Callable[[int], bool], grace_s: float) -> None:
    """Send SIGTERM to a set of processes, and then SIGKILL if any of them is still running after ``grace_s`` seconds.

    ``send(signum)`` must send a signal to all of them, and return False if none is left. It is called with signal 0 to
    check whether any are still running.
    """
    until = monotonic() + grace_s
    is_running = send(signal.SIGTERM)
    while is_running and monotonic() < until:
        time.sleep(0.02)
        is_running = send(0)
    if is_running:
        send(KILL)


def terminal_group() -> int | None:
    """Return the process group in the foreground of the terminal, or None without a terminal."""
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY)
    except OSError:
        return None
    with contextlib.closing(os.fdopen(terminal)):
        return os.tcgetpgrp(terminal)


def _die_with_parent(signum: int) -> Callable[[], None] | None:
    """Return a function that makes the kernel send ``signum`` to this process when its parent dies.

    A child calls it before it runs its command. Return None on systems other than Linux.
    """
    if not sys.platform.startswith("linux"):
        return None
    prctl = ctypes.CDLL(None).prctl
    parent = os.getpid()

    def in_child() -> None:
        prctl(PR_SET_PDEATHSIG, signum)
        if os.getppid() != parent:  # the parent died before the call above
            os._exit(128 + signum)

    return in_child


# The following functions deal with orphans: processes that the command started and left running.


def adopt_orphans() -> None:
    """Make this process the parent of all its descendants whose own parent ends. Linux only."""
    if sys.platform.startswith("linux"):
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def reap(but: Iterable[int]) -> set[int]:
    """Collect the exit status of ended child processes. Return the ids of running ones.

    The processes in ``but`` are left alone, since other code waits for them.
    """
    running: set[int] = set()
    for pid in children().difference(but):
        with contextlib.suppress(ChildProcessError):
            if os.waitpid(pid, os.WNOHANG)[0] == 0:
                running.add(pid)
    return running
