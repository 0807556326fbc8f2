"""Runs the command of `holdfast lead` once, and follows its readiness and heartbeats. POSIX only."""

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
    """One run of the command during a term, which the main thread follows."""

    def __init__(
        self,
        *,
        name: str,
        words: Sequence[str],
        policy: RestartPolicy,
        tell: Callable[[str], None],
        manager: ServiceManager,
        signals: SignalHandler,
        inbox: NotifySocket,
        term: LeadershipTerm,
    ) -> None:
        self._name = name
        self._words = words
        self._policy = policy
        self._tell = tell
        self._manager = manager
        self._signals = signals
        self._inbox = inbox
        self._term = term
        self._ending = ""  # why the command has ended or is being stopped
        self._told_to_end = False
        self._ready = False
        # The monotonic times by which the command has to send READY=1, and its next WATCHDOG=1.
        self._ready_by = math.inf
        self._alive_by = math.inf

    def run(self) -> LeaderCommandOutcome:
        """Run the command, and return when all its processes have ended. Raises `CannotStart`."""
        self._inbox.clear()
        files = (*self._inbox.inherits, *inherited_files())
        try:
            child = SUPERVISOR.start(self._words, self._environment(), self._term.limits, files)
        except OSError as error:
            raise CannotStart(self._words[0], error) from error
        except LeaseLost:
            return LeaderCommandOutcome("evicted", 1, by_itself=False, is_cut_off=True)
        self._signals.forward = child.send
        try:
            self._begin(child)
            self._supervise(child)
        finally:
            self._signals.forward = None
            SUPERVISOR.stop(child, 0.0)  # something is left only after an error
            code = SUPERVISOR.wait(child, 0.0)
            self._manager.tell(serves=False)
        return LeaderCommandOutcome(self._ending, shell_code(code), not self._told_to_end, child.is_cut_off)

    def _environment(self) -> Mapping[str, str]:
        kept = {key: value for key, value in environment_for_command().items() if key not in OURS}
        watchdog_s = self._policy.watchdog_s
        asked = {} if watchdog_s is None else {"WATCHDOG_USEC": str(int(watchdog_s * 1e6))}
        ours = {"HOLDFAST_TOKEN": str(self._term.token), "HOLDFAST_NAME": as_word(self._name)}
        return {**kept, **asked, **self._inbox.environment, **ours}

    def _begin(self, child: Child) -> None:
        self._ready_by = monotonic() + (self._policy.ready_timeout_s or math.inf)
        self._tell(f"CMD started (pid {child.pid})")
        waits = self._ready_by != math.inf
        self._manager.tell(status=f"leading, token {self._term.token}, CMD pid {child.pid}", serves=not waits)
        self._term.note("starting" if waits else "running", "CMD started", serves=not waits)

    def _supervise(self, child: Child) -> None:
        """Wait until all processes of the command have ended. Stop them when `_why_end` has a reason."""
        has_told_of_kill = False
        while True:
            now = monotonic()  # first, since a pause after the read is no silence of the command
            self._handle_notifications(child)
            SUPERVISOR.reap()
            has_ended = child.process.poll() is not None
            if not self._ending and (why := self._why_end(child, now)):
                self._ending = why
                self._told_to_end = child.is_cut_off or not has_ended
                SUPERVISOR.stop(child, self._policy.grace_s)
                if self._told_to_end:
                    self._tell(f"{why}: stopping CMD")
                    self._manager.tell(status=f"{why}, stopping CMD")
            # This is read before `is_killed`, which the supervisor's thread sets first. So no kill goes untold.
            is_gone = self._ending and child.gone is not None and child.gone.is_set()
            if child.is_killed and not has_told_of_kill:
                has_told_of_kill = True
                self._tell("CMD is still running: killing it")
            if is_gone:
                return
            until = now + PACE_S if self._ending else min(now + self._term.look_s, self._ready_by, self._alive_by)
            self._signals.wait(until, self._inbox.files)

    def _why_end(self, child: Child, now: float) -> str:
        """Return why the command has ended or has to, or "" if it may go on."""
        code = child.process.returncode
        if child.is_cut_off:
            return self._term.why_stop() or "unsure of the lease"
        if code is not None:
            return f"CMD was ended by {name_of(-code)}" if code < 0 else f"CMD ended with {code}"
        if why := self._term.why_stop():
            return why
        if not self._ready and now >= self._ready_by:
            return f"CMD is not ready after {self._policy.ready_timeout_s:g} s"
        if now >= self._alive_by:
            return f"CMD sent no WATCHDOG=1 for {self._policy.watchdog_s:g} s"
        return ""

    def _handle_notifications(self, child: Child) -> None:
        watchdog_s = self._policy.watchdog_s
        for key, value in self._inbox.read():
            if key == "READY" and value == "1":
                self._on_ready()
            elif key == "WATCHDOG" and value == "1" and watchdog_s is not None:
                self._alive_by = monotonic() + watchdog_s
            elif key == "RELOADING" and value == "1":
                self._manager.reloading()
                self._tell("CMD reloads")
            elif key == "STATUS":
                self._manager.tell(status=f"leading, token {self._term.token}, CMD pid {child.pid}: {value}")

    def _on_ready(self) -> None:
        # A command sends READY=1 again after each reload, and systemd has to hear each one.
        self._manager.tell("READY=1", serves=True)
        if self._ready:
            return
        self._ready = True
        if self._policy.watchdog_s is not None:
            self._alive_by = monotonic() + self._policy.watchdog_s
        self._tell("CMD is ready")
        self._term.note("ready", "CMD is ready", serves=True)
