"""Starts, supervises and stops the user's program that `holdfast lead` runs on the elected leader. POSIX only.

Stopping the program also stops all processes that it started.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from ..clock import monotonic
from ..processes.child import ChildProcess, adopt_orphans, reap, shell_code
from ..processes.environment import environment_for_command
from ..processes.process_table import children
from ..sync import Client
from .policy import RestartPolicy
from .service_manager import OURS, NotifySocket, ServiceManager
from .signals import SignalHandler, name_of
from .term import LeadershipTerm

PACE_S = 0.01
"""How often to check whether the command's child processes have ended, once the command itself has."""


class LeaderCommandOutcome(NamedTuple):
    """The result of one run of the command that `holdfast lead` executes while it is the leader.

    ``why`` says why the run ended, and ``code`` is its exit code. ``by_itself`` is False if
    holdfast stopped the command.
    """

    why: str
    code: int
    by_itself: bool


class LeaderCommand:
    """The user's command that `holdfast lead` runs while this process is the elected leader. Each
    call of `run` starts it once.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        words: Sequence[str],
        policy: RestartPolicy,
        tell: Callable[[str], None],
        manager: ServiceManager,
        signals: SignalHandler,
    ) -> None:
        self.policy = policy
        self.tell = tell
        self.manager = manager
        self.signals = signals
        self.inbox = NotifySocket()
        self._client = client
        self._name = name
        self._words = words
        self._not_ours: set[int] = set()  # child processes that existed before the command was started

    def adopt_orphans(self) -> None:
        """Make this process the parent of any orphans left by the user's program that it supervises, so
        that it can stop them too.
        """
        self._not_ours = children()
        adopt_orphans()

    def reap_ended(self, *but: int) -> None:
        """Reap the exited processes that the supervised command left behind, so that they do not remain as zombies.

        Pass the ids of any processes that other code waits for. They are skipped.
        """
        if self.signals.has_child_ended():
            reap({*but, *self._not_ours})

    def reap(self) -> set[int]:
        """Reap the user's program and any processes that it left behind, if they have exited. Return the ids of
        those that are still running.
        """
        return reap(self._not_ours)

    def run(self, term: LeadershipTerm) -> LeaderCommandOutcome:
        """Run the user's command for one ``term`` as elected leader. Return when it and all processes
        that it started have ended.

        They are terminated early if the leader's lease is about to expire. Raises `CannotStart` if the
        command cannot be started.
        """
        self.inbox.clear()
        child = ChildProcess(
            self._words,
            self._environment(term),
            self._client,
            inherits=self.inbox.inherits,
            # Only the elected leader may run this child process. If we are killed, the child must die too, or it would
            # run alongside the next leader's copy. Unlike SIGTERM, SIGKILL cannot be ignored.
            orphan_signal=signal.SIGKILL,
        )
        running = _LeaderProcess(self, child, term)
        self.signals.forward = child.send
        try:
            running.begin()
            running.supervise()
        finally:
            self.signals.forward = None
            running.clear_away()
            self.manager.tell(serves=False)
        return LeaderCommandOutcome(running.ending, shell_code(child.process.returncode), not running.told_to_end)

    def _environment(self, term: LeadershipTerm) -> Mapping[str, str]:
        kept = {key: value for key, value in environment_for_command().items() if key not in OURS}
        watchdog_s = self.policy.watchdog_s
        asked = {} if watchdog_s is None else {"WATCHDOG_USEC": str(int(watchdog_s * 1e6))}
        ours = {"HOLDFAST_TOKEN": str(term.token), "HOLDFAST_NAME": self._name}
        return {**kept, **asked, **self.inbox.environment, **ours}


class _LeaderProcess:
    """One execution of the command that `holdfast lead` runs while it is the leader. The main thread supervises it."""

    def __init__(self, command: LeaderCommand, child: ChildProcess, term: LeadershipTerm) -> None:
        policy = command.policy
        self.ending = ""  # Why the child process exited or is being stopped, such as a lost lease. Empty until then.
        self.told_to_end = False
        self._command = command
        self._child = child
        self._term = term
        self._ready = False
        self._ready_by = math.inf if policy.ready_timeout_s is None else monotonic() + policy.ready_timeout_s
        self._alive_by = math.inf
        self._kill_at = math.inf
        self._killed = False
        # The child process may leave processes of its own running when it exits. These are the PIDs of those that we
        # have already sent SIGTERM.
        self._terminated: set[int] = set()

    def begin(self) -> None:
        self._command.tell(f"CMD started (pid {self._child.pid})")
        waits = self._ready_by != math.inf
        self._command.manager.tell(
            status=f"leading, token {self._term.token}, CMD pid {self._child.pid}", serves=not waits
        )
        self._term.note("starting" if waits else "running", "CMD started", serves=not waits)

    def supervise(self) -> None:
        """Wait until the child process and all processes that it started have ended.

        Stop them early if this process must step down as elected leader. Also stop them if the child misses the
        deadline for its "ready" message, or for a heartbeat.
        """
        command, child = self._command, self._child
        while True:
            self._read()
            command.reap_ended(child.pid)
            now = monotonic()
            code = child.process.poll()
            if not self.ending and (why := self._why_end(code, now)):
                self._end(why, now)
            if code is not None and self._is_gone():
                return
            if self.ending and now >= min(self._kill_at, now + self._term.left_s):
                self._kill()
            command.signals.wait(self._next(code is not None, now), command.inbox.files)

    def clear_away(self) -> None:
        while not self._is_gone():
            self._kill()
            time.sleep(PACE_S)

    def _why_end(self, code: int | None, now: float) -> str:
        if code is not None:
            return f"CMD was ended by {name_of(-code)}" if code < 0 else f"CMD ended with {code}"
        if why := self._term.why_not():
            return why
        if not self._ready and now >= self._ready_by:
            return f"CMD is not ready after {self._command.policy.ready_timeout_s:g} s"
        if now >= self._alive_by:
            return f"CMD sent no WATCHDOG=1 for {self._command.policy.watchdog_s:g} s"
        return ""

    def _end(self, why: str, now: float) -> None:
        """Send SIGTERM to the command's process group. SIGKILL follows after the grace period."""
        self.ending = why
        self._kill_at = now + self._command.policy.grace_s
        if self._child.process.returncode is None:
            self.told_to_end = True
            self._command.tell(f"{why}: stopping CMD")
            self._command.manager.tell(status=f"{why}, stopping CMD")
        self._child.send_all(signal.SIGTERM)

    def _kill(self) -> None:
        if not self._killed and self._child.process.returncode is None:
            self._command.tell("CMD is still running: killing it")
        self._killed = True
        self._child.send_all(signal.SIGKILL)
        if self._child.process.poll() is not None:
            _send(self._command.reap(), signal.SIGKILL)

    def _is_gone(self) -> bool:
        """Return whether the child process and all its descendants have exited. If only descendants remain, also send
        each of them SIGTERM, once.
        """
        if self._child.process.poll() is None:
            return False
        running = self._command.reap()
        _send(running - self._terminated, signal.SIGTERM)
        self._terminated |= running
        return not running and not self._child.left_behind()

    def _next(self, ended: bool, now: float) -> float:
        """Return the monotonic time at which the supervisor should next check its child process.

        ``ended`` says whether that process has already exited.
        """
        if ended or self._killed:
            return now + PACE_S
        term = self._term
        return max(now, min(now + term.look_s, now + term.left_s, self._kill_at, self._ready_by, self._alive_by))

    def _read(self) -> None:
        command, watchdog_s = self._command, self._command.policy.watchdog_s
        for key, value in command.inbox.read():
            if key == "READY" and value == "1":
                self._on_ready()
            elif key == "WATCHDOG" and value == "1" and watchdog_s is not None:
                self._alive_by = monotonic() + watchdog_s
            elif key == "RELOADING" and value == "1":
                command.manager.reloading()
                command.tell("CMD reloads")
            elif key == "STATUS":
                command.manager.tell(status=f"leading, token {self._term.token}, CMD pid {self._child.pid}: {value}")

    def _on_ready(self) -> None:
        # A command sends READY=1 again whenever it has finished a reload. So forward the message to the service manager
        # (systemd) every time, not only the first time.
        self._command.manager.tell("READY=1", serves=True)
        if self._ready:
            return
        self._ready = True
        if self._command.policy.watchdog_s is not None:
            self._alive_by = monotonic() + self._command.policy.watchdog_s
        self._command.tell("CMD is ready")
        self._term.note("ready", "CMD is ready", serves=True)


def _send(pids: set[int], signum: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signum)
