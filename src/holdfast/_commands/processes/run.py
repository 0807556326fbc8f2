"""Runs a command while holding a lock, like ``flock`` across machines. POSIX only."""

from __future__ import annotations  # noqa: TID253

import contextlib
import math
import os
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from ..._util.clock import monotonic
from ...errors import AcquireTimeout, HoldfastError, LeaseLost, Unsupported
from ...sync.lease import Lease
from ...sync.lifetime import ClientBase
from ..core_access import claim_state_of, drive, ping, renew_as_leader
from .cannot_start import CannotStart
from .child import Child, Limits, shell_code
from .environment import as_word, environment_for_command, inherited_files
from .process_table import command_line
from .run_lock import HeldLock, RunLock
from .signals import SIGNALS, handling, signals_named, terminal_group
from .supervisor import SUPERVISOR

if TYPE_CHECKING:
    from ..core_access import PeriodRun, Periods

FORWARDED = signals_named("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2")
FROM_TERMINAL = signals_named("SIGINT", "SIGQUIT")

INSIST_S = 1.0
"""How long after a signal that ends the wait further ones are ignored, so that the claim can leave the queue."""


def run(
    client: ClientBase,
    name: str,
    command: Sequence[str],
    tell: Callable[[str], None],
    *,
    holders: int | None = 1,
    ttl_s: float | None = None,
    timeout_s: float | None,
    grace_s: float = 10.0,
    once_per: Periods | None = None,
    is_job: bool = False,
    tell_of_background: Callable[[str], None] | None = None,
) -> int:
    """Run ``command`` while holding the lock ``name``, and return the command's exit code.

    ``holders``, ``tell`` and ``is_job`` are as for `RunLock`. A signal during the wait ends this process with 128 + its
    number; later ones are forwarded to the command. With ``once_per``, return 0 if the period has had its run.
    With ``tell_of_background``, the lock also covers the background jobs that the command leaves running, and that
    function gets the message which names one.

    Raises `AcquireTimeout`, `LeaseLost` or `CannotStart`, and releases the lock in each case.
    """
    if os.name != "posix":
        raise Unsupported("`holdfast run` needs a system with POSIX signals, to stop CMD if the lease is lost")
    lock = RunLock(client, name, tell, holders=holders, ttl_s=ttl_s, is_job=is_job)
    once = None
    if once_per is not None:
        from ..core_access import PeriodRun

        once = PeriodRun(client.session, name, timeout_s, once_per)

    def skip() -> int:
        assert once is not None
        tell(f"skipped: {name} has had its run in this period, by {once.last_run}")
        return 0

    ping(client)
    renew_as_leader(client)  # also in the queue, since a lease counts from the last renewal before its admission
    if once is not None and drive(once.is_done()):
        return skip()
    # Catch POSIX signals only from here on. Until now no lock is held.
    signals = _Signals()
    with SUPERVISOR.in_charge(client, is_single=True), handling(FORWARDED, signals.handle):
        held = _acquire(lock, 0 if once_per and once_per.at_most_once else timeout_s, once)
        if held is None:
            return skip()
        lease = held.lease
        with lease:  # the end of this block raises LeaseLost if the lease was lost
            if once is not None and not drive(once.begin(claim_state_of(lease))):
                return skip()
            lease.ensure_held()  # a request since the acquisition may have outlasted the lease
            signals.queue_for_child()
            child = _start(command, _environment(name, held.token, once), Limits(lease, grace_s))
            signals.forward_to(child)
            if tell_of_background is not None:
                SUPERVISOR.wait_for_background_jobs(child, partial(_report_job, tell_of_background, name))
            code = SUPERVISOR.wait(child, grace_s)
            _raise_if_cut_off(child, lease, name)
            if child.has_background_jobs and (signum := SIGNALS.asked_to_end_by()):
                code = -signum  # the command's own code would pass the stopped jobs off as a success
            ended_by_itself = child.gone is None
            if once is not None and code == 0 and ended_by_itself and lease.is_held:
                drive(once.finish(None))
            if ended_by_itself and tell_of_background is None and SUPERVISOR.has_left_processes(child):
                tell(
                    "the command has ended and its lock is being released, but processes that it started are "
                    "still running"
                )
    return shell_code(code)


def _acquire(lock: RunLock, timeout_s: float | None, once: PeriodRun | None) -> HeldLock | None:
    """Acquire the lock. Return None if another process has done this period's run meanwhile."""
    while True:
        try:
            return lock.acquire(timeout_s)
        except AcquireTimeout:
            if once is None or not drive(once.waits_on()):
                raise
            if drive(once.is_done()):
                return None


def _environment(name: str, token: int, once: PeriodRun | None) -> dict[str, str]:
    environment = {**environment_for_command(), "HOLDFAST_TOKEN": str(token), "HOLDFAST_NAME": as_word(name)}
    if once is not None and once.period is not None:
        environment["HOLDFAST_PERIOD"] = once.period.isoformat()
    return environment


def _start(command: Sequence[str], environment: dict[str, str], limits: Limits) -> Child:
    try:
        return SUPERVISOR.start(command, environment, limits, inherited_files())
    except OSError as error:
        raise CannotStart(command[0], error) from error


def _report_job(tell: Callable[[str], None], name: str, pid: int) -> None:
    """Say which background job keeps the lock. Its arguments are left out, because they may contain a password."""
    job = f"process group {-pid}" if pid < 0 else f"process {pid} ({os.path.basename(command_line(pid)[0])})"
    with contextlib.suppress(OSError):  # a closed stderr must not end the wait
        tell(
            f"the command has ended, but lock:{name} is kept until its background jobs end: waiting for {job}. "
            "To leave a daemon running, start it with setsid, or pass --no-wait-background"
        )


def _raise_if_cut_off(child: Child, lease: Lease, name: str) -> None:
    """Raise `LeaseLost` if the command was stopped for a lease that then survived, and would raise nothing itself."""
    if child.is_cut_off and lease.is_held:
        with contextlib.suppress(HoldfastError):
            lease.release()
        raise LeaseLost(f"the command was stopped, because lock:{name} could not be renewed in time")


class _Signals:
    """The signal handlers of `run`: a signal ends the wait for the lock, or is forwarded to the command."""

    def __init__(self) -> None:
        self._child: Child | None = None
        self._pending: list[int] | None = None
        self._ended_by: int | None = None
        self._force_exit_at = math.inf

    def queue_for_child(self) -> None:
        """Keep signals for the command that is about to start, or exit if one has arrived already."""
        self._pending = []
        if self._ended_by is not None:
            # Python ignores the SystemExit of a handler that ran inside a finalizer.
            sys.exit(128 + self._ended_by)

    def forward_to(self, child: Child) -> None:
        self._child = child
        for signum in self._pending or ():
            child.send(signum)

    def handle(self, signum: int, frame: object) -> None:
        if self._child is not None:
            if signum not in FROM_TERMINAL or not _is_in_foreground(self._child):  # else it has got the signal too
                self._child.send(signum)
        elif self._pending is not None:
            self._pending.append(signum)
        elif monotonic() >= self._force_exit_at:
            os._exit(128 + signum)
        elif self._ended_by is None:
            self._ended_by = signum
            self._force_exit_at = monotonic() + INSIST_S
            sys.exit(128 + signum)


def _is_in_foreground(child: Child) -> bool:
    """Return whether the terminal's signals reach the command. One such as ``timeout`` leaves this process's group."""
    try:
        return terminal_group() == os.getpgrp() == os.getpgid(child.pid)
    except ProcessLookupError:
        return False
