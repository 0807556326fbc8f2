"""Runs the command of `holdfast lead` once, and follows its readiness and heartbeats. POSIX only."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from ..._util.clock import monotonic
from ...errors import LeaseLost
from ..processes.cannot_start import CannotStart
from ..processes.child import Child, shell_code
from ..processes.environment import as_word, environment_for_command, inherited_files
from ..processes.process_table import PACE_S
from ..processes.supervisor import SUPERVISOR
from .policy import RestartPolicy
from .service_manager import OURS, NotifySocket, ServiceManager
from .signals import SignalHandler, name_of
from .term import LeadershipTerm


class LeaderCommandOutcome(NamedTuple):
    """Why a run of the command ended, and its exit code. ``is_cut_off`` says that the lease was the reason."""

    why: str
    code: int
    by_itself: bool
    is_cut_off: bool


class LeaderCommand:
    """The command of `holdfast lead`. Each call of `run` starts it once."""

    def __init__(
        self,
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
        self._name = name
        self._words = words

    def run(self, term: LeadershipTerm) -> LeaderCommandOutcome:
        """Run the command, and return when all its processes have ended. Raises `CannotStart`."""
        self.inbox.clear()
        files = (*self.inbox.inherits, *inherited_files())
        try:
            child = SUPERVISOR.start(self._words, self._environment(term), term.limits, files)
        except OSError as error:
            raise CannotStart(self._words[0], error) from error
        except LeaseLost:
            return LeaderCommandOutcome("evicted", 1, by_itself=False, is_cut_off=True)
        running = _LeaderProcess(self, child, term)
        self.signals.forward = child.send
        try:
            running.begin()
            running.supervise()
        finally:
            self.signals.forward = None
            SUPERVISOR.stop(child, 0.0)  # something is left only after an error
            code = SUPERVISOR.wait(child, 0.0)
            self.manager.tell(serves=False)
        return LeaderCommandOutcome(running.ending, shell_code(code), not running.told_to_end, child.is_cut_off)

    def _environment(self, term: LeadershipTerm) -> Mapping[str, str]:
        kept = {key: value for key, value in environment_for_command().items() if key not in OURS}
        watchdog_s = self.policy.watchdog_s
        asked = {} if watchdog_s is None else {"WATCHDOG_USEC": str(int(watchdog_s * 1e6))}
        ours = {"HOLDFAST_TOKEN": str(term.token), "HOLDFAST_NAME": as_word(self._name)}
        return {**kept, **asked, **self.inbox.environment, **ours}


class _LeaderProcess:
    """One run of the command, which the main thread follows."""

    def __init__(self, command: LeaderCommand, child: Child, term: LeadershipTerm) -> None:
        policy = command.policy
        self.ending = ""  # why the command has ended or is being stopped
        self.told_to_end = False
        self._command = command
        self._child = child
        self._term = term
        self._ready = False
        self._ready_by = math.inf if policy.ready_timeout_s is None else monotonic() + policy.ready_timeout_s
        self._alive_by = math.inf

    def begin(self) -> None:
        self._command.tell(f"CMD started (pid {self._child.pid})")
        waits = self._ready_by != math.inf
        self._command.manager.tell(
            status=f"leading, token {self._term.token}, CMD pid {self._child.pid}", serves=not waits
        )
        self._term.note("starting" if waits else "running", "CMD started", serves=not waits)

    def supervise(self) -> None:
        """Wait until all processes of the command have ended. Stop them when `_why_end` has a reason."""
        command, child, term = self._command, self._child, self._term
        has_told_of_kill = False
        while True:
            self._read()
            SUPERVISOR.reap()
            now, has_ended = monotonic(), child.process.poll() is not None
            if not self.ending and (why := self._why_end(now)):
                self.ending, self.told_to_end = why, child.is_cut_off or not has_ended
                SUPERVISOR.stop(child, command.policy.grace_s)
                if self.told_to_end:
                    command.tell(f"{why}: stopping CMD")
                    command.manager.tell(status=f"{why}, stopping CMD")
            is_gone = self.ending and child.gone is not None and child.gone.is_set()
            if child.is_killed and not has_told_of_kill:
                has_told_of_kill = True
                command.tell("CMD is still running: killing it")
            if is_gone:
                return
            until = now + PACE_S if self.ending else min(now + term.look_s, self._ready_by, self._alive_by)
            command.signals.wait(until, command.inbox.files)

    def _why_end(self, now: float) -> str:
        code = self._child.process.returncode
        if self._child.is_cut_off:
            return self._term.why_not() or "unsure of the lease"
        if code is not None:
            return f"CMD was ended by {name_of(-code)}" if code < 0 else f"CMD ended with {code}"
        if why := self._term.why_not():
            return why
        if not self._ready and now >= self._ready_by:
            return f"CMD is not ready after {self._command.policy.ready_timeout_s:g} s"
        if now >= self._alive_by:
            return f"CMD sent no WATCHDOG=1 for {self._command.policy.watchdog_s:g} s"
        return ""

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
        # A command sends READY=1 again after each reload, and systemd has to hear each one.
        self._command.manager.tell("READY=1", serves=True)
        if self._ready:
            return
        self._ready = True
        if self._command.policy.watchdog_s is not None:
            self._alive_by = monotonic() + self._command.policy.watchdog_s
        self._command.tell("CMD is ready")
        self._term.note("ready", "CMD is ready", serves=True)
