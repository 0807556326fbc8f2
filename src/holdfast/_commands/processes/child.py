"""One command that runs under a lease, and the times at which it gets SIGTERM and SIGKILL."""

import contextlib
import math
import os
import signal
import subprocess
import threading

from ..._util.clock import monotonic
from ...sync.lease import Lease
from ..core_access import ClaimState, claim_state_of
from .process_table import Family, ProcessTable, send, tick

LATE_S = 2.0
"""The most that is left of a command's grace once its lock was taken away, since its successor runs already."""

EVICTED_GRACE_S = 10.0
"""The longest grace while an eviction waits for the command."""

EVICTED: set[ClaimState] = set()
"""The leases that this process was asked to give up."""


class Limits:
    """A command's lease, and its time between SIGTERM and SIGKILL.

    Unless ``is_late_allowed``, it gets no such time once the lease is lost or holdfast is killed. With
    ``stops_children``, its other processes get SIGTERM only after it has ended.
    """

    def __init__(
        self, lease: Lease, grace_s: float, *, is_late_allowed: bool = True, stops_children: bool = False
    ) -> None:
        self.lease = lease
        self.grace_s = grace_s
        self.is_late_allowed = is_late_allowed
        self.stops_children = stops_children
        self.claim_state = claim_state_of(lease)
        ttl_s = self.claim_state.claim.ttl_s
        self.margin_s = min(0.5, ttl_s / 20)
        """How long before the lease's end the command gets SIGKILL."""
        # Of a TTL, up to a third passes before a renewal, and up to a third is the grace. The rest is for retries.
        self.outage_grace_s = min(grace_s, ttl_s / 3)
        """The part of the grace that is left to the command if its lease cannot be renewed."""
        self._stop_s = self.outage_grace_s + 2 * self.margin_s

    @property
    def is_evicted(self) -> bool:
        return bool(EVICTED) and self.claim_state in EVICTED

    @property
    def has_lease(self) -> bool:
        """Whether the lease lasts. ``is_held`` is False for a revoked partition too, whose commands may finish."""
        return self.lease.state in ("HELD", "UNSURE")

    def spare_s(self, left_s: float) -> float:
        """Return the time until the command has to get SIGTERM, if ``left_s`` is left of its lease."""
        return 0.0 if self.is_evicted else left_s - self._stop_s


class Child:
    """A command that the `Supervisor` runs. ``is_cut_off`` says that it was stopped because of its lease."""

    process: subprocess.Popen[bytes]

    def __init__(self, tag: str, limits: Limits | None, *, shares_group: bool) -> None:
        self.tag = tag
        self.limits = limits
        self.shares_group = shares_group
        self.pid = 0  # until it is started
        self.since = tick()
        self.is_cut_off = False
        self.is_killed = False
        self.has_background_jobs = False  # whether it has ended, and its lease is kept for what it has left running
        self.is_pid_free = False  # whether it and its group have ended, so that another process may get its id
        self.deadline = math.inf  # by when it has to be gone, by the last that was known of its lease
        self.kill_at = math.inf
        self.family: Family | None = None  # set when its stop begins
        self.gone: threading.Event | None = None  # likewise
        self._short_since = math.inf
        self._was_asked = False

    @property
    def own_pid(self) -> int:
        """The id by which the command and its group are known, or 0 if that id may be another process's."""
        return 0 if self.is_pid_free else self.pid

    def needs_lease(self) -> bool:
        """Return whether the command has started, and it or its awaited background jobs still run."""
        return self.has_background_jobs or (self.pid != 0 and not self.has_ended())

    def has_ended(self) -> bool:
        """Return whether the command itself has ended. Its exit code stays for the thread that waits for it."""
        if self.process.returncode is not None or not hasattr(os, "waitid"):
            return self.process.poll() is not None
        try:
            found = os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return True
        # macOS also reports a command that is only suspended.
        return found is not None and found.si_code in (os.CLD_EXITED, os.CLD_KILLED, os.CLD_DUMPED)

    def send(self, signum: int) -> None:
        """Send a signal to the command itself. `Popen.send_signal` could take its exit code from the waiting thread."""
        if self.process.returncode is None:
            send(self.pid, signum)

    def follow_lease(self) -> float:
        """Update the deadline. Return the seconds until the command has to be stopped, which is now at 0 or less."""
        if self.limits is None:
            return math.inf
        now = monotonic()
        margin_s = self.limits.margin_s
        left_s = self.limits.lease.remaining_s
        spare_s = self.limits.spare_s(left_s)
        if not left_s:
            late_s = LATE_S if self.limits.is_late_allowed else 0.0
            self.deadline = min(self.deadline, now + late_s)
            return 0.0
        self.deadline = now + left_s - margin_s
        if spare_s > 0:
            self._short_since = math.inf
            return spare_s
        # After a pause of this process, the renewer needs a moment.
        self._short_since = min(self._short_since, now)
        return min(self._short_since + margin_s, self.deadline) - now

    def end(self, table: ProcessTable | None) -> bool:
        """Take the next step of the stop. Return whether nothing of the command is left."""
        assert self.family is not None
        if os.name == "nt":
            with contextlib.suppress(PermissionError):  # it is exiting already
                self.process.terminate()
            return self.has_ended()
        kills = monotonic() >= min(self.kill_at, self.deadline)
        self.is_killed = self.is_killed or (kills and not self.has_ended())
        if self.limits is not None and self.limits.stops_children and not kills and not self.has_ended():
            self.family.find(table)  # some processes are known only by their parents, which are about to end
            if not self._was_asked:
                self._was_asked = True
                self.send(signal.SIGTERM)
                self.send(signal.SIGCONT)  # a suspended command cannot handle SIGTERM
            return False
        # Without a table, a zombie that nobody collects looks like a running process for ever.
        return self.family.end(table, kills=kills) or (table is None and kills and self.has_ended())


def shell_code(returncode: int) -> int:
    """Convert an exit code of `subprocess` to a shell's, which is 128 + n after signal n."""
    return returncode if returncode >= 0 else 128 - returncode
