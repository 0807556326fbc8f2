"""Runs a command while holding a distributed lock. It is like ``flock``, but the lock works
across machines. POSIX only.
"""

from __future__ import annotations

import contextlib
import math
import os
import sys
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Self

from ..clock import monotonic
from ..errors import Misuse, Unsupported
from ..sync import Client
from .child import ChildProcess, shell_code, terminal_group
from .environment import environment_for_command
from .run_lock import RunLock
from .signals import handling, signals_named

FORWARDED = signals_named("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2")
ASKING_TO_END = signals_named("SIGTERM", "SIGINT", "SIGQUIT")
FROM_TERMINAL = signals_named("SIGINT", "SIGQUIT")

INSIST_S = 1.0
"""How many seconds ``holdfast run`` gets for a clean exit when a signal such as Ctrl-C
interrupts its wait for the lock.

Further signals are ignored during that time, so that the process can leave the lock's queue. That normally takes
milliseconds. Afterwards, another signal ends the process at once.
"""


def run(
    client: Client,
    name: str,
    command: Sequence[str],
    tell: Callable[[str], None],
    *,
    holders: int | None = 1,
    ttl_s: float | None = None,
    timeout_s: float | None,
    grace_s: float = 10.0,
) -> int:
    """Run ``command`` while holding the lock ``name``, and return the command's exit code.

    Up to ``holders`` commands may hold the lock at once; None means no limit. The command gets the fencing
    token in the environment variable HOLDFAST_TOKEN. ``tell`` is called with a message if the command has to
    wait, or leaves processes behind.

    If the lock is lost, the command gets SIGTERM, and SIGKILL ``grace_s`` seconds later.

    A signal that arrives while waiting for the lock ends this process, with code 128 + the signal's number. Later
    signals are forwarded to the command.

    After a lost lock or a terminating signal, the command's descendants are stopped too, before the lock is released.
    In a terminal, however, they are always left alone.

    Raises `AcquireTimeout`, `LeaseLost` or `CannotStart`, and releases the lock in each case.
    """
    if os.name != "posix":
        raise Unsupported("`holdfast run` needs a system with POSIX signals, to stop CMD if the lease is lost")
    if not 0 <= grace_s < math.inf:
        raise Misuse(f"grace_s must be 0 seconds or more and finite, not {grace_s!r}")
    lock = RunLock(client, name, tell, holders=holders, ttl_s=ttl_s)
    client.ping()
    # Catch POSIX signals only from here on. Before this point no lock is held, so a signal may simply kill the process.
    with _Signals() as signals:
        lease, token = lock.acquire(timeout_s)
        with lease:  # the end of this block raises LeaseLost if the lease was lost
            signals.queue_for_child()
            environment = {**environment_for_command(), "HOLDFAST_TOKEN": str(token), "HOLDFAST_NAME": name}
            child = ChildProcess(command, environment, client)
            lease.on_lost(lambda: child.end(grace_s))
            signals.forward_to(child)
            code = child.wait()
            if not lease.is_held or signals.asked_to_end:
                child.end(grace_s)  # stop any processes that the command has left running
            elif child.left_behind():
                tell(
                    "the command has ended and its lock is being released, but processes that it started are "
                    "still running"
                )
    return shell_code(code)


class _Signals:
    """The POSIX signal handlers of a process that acquires a lock and then runs a command under it.

    While the process is waiting for the lock, a signal terminates it. After that, signals are forwarded to the
    command. Signals that were already ignored at startup, as under nohup or a shell's ``&``, stay ignored by both
    the process and the command.
    """

    def __init__(self) -> None:
        self.asked_to_end = False
        """Whether this process has forwarded SIGTERM, SIGINT or SIGQUIT to the command that it runs."""

        self._child: ChildProcess | None = None
        # OS signals received while the child process was starting, to forward later.
        self._pending: list[int] | None = None
        self._ended_by: int | None = None
        # The first signal starts a clean exit, and sets this deadline on the monotonic clock. Another signal after the
        # deadline ends the process at once, without cleaning up.
        self._force_exit_at = math.inf
        self._handling = contextlib.ExitStack()

    def queue_for_child(self) -> None:
        """Start queueing incoming POSIX signals, so that they can be forwarded to a subprocess that is about to start.

        Exit the program if a signal such as SIGTERM has already arrived.
        """
        self._pending = []
        if self._ended_by is not None:
            # A signal arrived earlier, and its handler tried to exit. Python ignores the handler's SystemExit if it is
            # raised inside a finalizer, so exit here instead.
            sys.exit(128 + self._ended_by)

    def forward_to(self, child: ChildProcess) -> None:
        self._child = child
        for signum in self._pending or ():
            self._forward(signum, child)

    def _forward(self, signum: int, child: ChildProcess) -> None:
        self.asked_to_end = self.asked_to_end or signum in ASKING_TO_END
        child.send(signum)

    def _handle(self, signum: int, frame: object) -> None:
        if self._child is not None:
            # Do not forward a signal that comes from the terminal, such as Ctrl-C, while this process is in the
            # foreground process group: the command is in that group too, and has already received it.
            if signum not in FROM_TERMINAL or terminal_group() != os.getpgrp():
                self._forward(signum, self._child)
        elif self._pending is not None:
            self._pending.append(signum)
        elif monotonic() >= self._force_exit_at:
            os._exit(128 + signum)
        elif self._ended_by is None:
            self._ended_by = signum
            self._force_exit_at = monotonic() + INSIST_S
            sys.exit(128 + signum)

    def __enter__(self) -> Self:
        self._handling.enter_context(handling(FORWARDED, self._handle))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._handling.close()
