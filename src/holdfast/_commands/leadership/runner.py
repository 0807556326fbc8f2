"""Keep a command running on exactly one of the machines that run this code. POSIX only."""

import contextlib
import os
import signal
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

from ..._util.chance import chance
from ..._util.clock import monotonic
from ..._util.pauses import AROUND, GrowingPause
from ...errors import LeaseLost, OutcomeUnknown, StaleToken, Unavailable, Unsupported
from ...sync import Client
from ..core_access import refuse_evicting_server, renewal_overdue_s, ttl_of
from ..processes.supervisor import SUPERVISOR
from .command import LeaderCommand
from .policy import RestartPolicy
from .service_manager import NotifySocket, ServiceManager
from .signals import SignalHandler, StopRequested, name_of
from .state_file import StateFile
from .term import LeadershipTerm

FIRST_DELAY_S = 0.2
LONGEST_DELAY_S = 30.0
"""The bounds of the delay before a restart, without its jitter."""


class LeaderRunner:
    """Runs a command whenever this process leads the election ``name``. ``tell`` gets a line about each event.

    Raises `Misuse` for an invalid name, TTL or state file, and `Unsupported` for what the engine lacks.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        command: Sequence[str],
        policy: RestartPolicy,
        tell: Callable[[str], None],
        *,
        ttl_s: float | None = None,
        state_file: str | None = None,
    ) -> None:
        if os.name != "posix":
            raise Unsupported(
                "holdfast lead needs a system with POSIX signals, to stop the command if the leader's lease is lost"
            )
        # The command is stopped before the deadline, and the lead must last until it has ended.
        if client.capabilities.tied:
            self._election = client.election(name, ttl_s, "keep_until_deadline")
        else:
            self._election = client.election(name, ttl_s, stop_s=0)
        self._ttl_s = ttl_of(client.capabilities, ttl_s)
        self._signals = SignalHandler()
        self._state = None if state_file is None else StateFile(state_file, self._ttl_s)
        self._manager = ServiceManager(self._state)
        self._inbox = NotifySocket()
        self._new_command = partial(
            LeaderCommand,
            name=name,
            words=command,
            policy=policy,
            tell=tell,
            manager=self._manager,
            signals=self._signals,
            inbox=self._inbox,
        )
        self._client = client
        self._name = name
        self._policy = policy
        self._tell = tell
        self._failures: deque[float] = deque()

    def run(self) -> int:
        """Campaign and run the command until a signal arrives. Return 0 after SIGTERM, and 128 + n after signal n.

        With ``once``, return the command's exit code. Raises `CannotStart`. At the start, raises `Unavailable` if the
        engine cannot be reached, and `Misuse` if it may evict keys.
        """
        with contextlib.closing(self._inbox):
            self._client.ping()
            refuse_evicting_server(self._client)  # before systemd hears that this service is ready
            return self._lead_until_stopped()

    def _lead_until_stopped(self) -> int:
        manager = self._manager
        with (
            SUPERVISOR.in_charge(self._client, is_single=True),
            self._signals.handled(),
            manager.pinged_while(self._renews),
        ):
            try:
                while True:
                    code = self._lead_once()
                    if code is not None:
                        return code
            except StopRequested:
                signum = self._signals.stopped_by or signal.SIGTERM
                self._tell(f"stopped by {name_of(signum)}")
                return 0 if signum == signal.SIGTERM else 128 + signum
            finally:
                manager.tell("STOPPING=1", status="stopped")
                if self._state is not None:
                    self._state.remove()

    def _renews(self) -> bool:
        """Return whether no renewal is long overdue."""
        return renewal_overdue_s(self._client) < self._client.session.patience_s + 1.0

    def _lead_once(self) -> int | None:
        """Campaign, and lead for one term. Return an exit code if this process must end too."""
        term = self._campaign()
        if term is None:
            return None
        code: int | None = None
        may_run = False
        try:
            self._tell(f"now leading {self._name} (token {term.token})")
            self._manager.tell(status=f"leading, token {term.token}", stands_by=False)
            may_run = self._wait_out_crashed_leader(term)
            if may_run:
                code = self._keep_running(term)
        finally:
            # If the hold-off after a crash was cut short, the next leader has to hold off too.
            self._give_up(term, silently=bool(term.crashed_predecessor) and not may_run)
        self._signals.raise_if_stopped()
        if code is None and term.request is not None:
            self._stay_out(term.request.stay_out_s)
        elif code is None and len(self._failures) > self._policy.restarts:
            self._sit_out()
        return code

    def _campaign(self) -> LeadershipTerm | None:
        """Wait until this process is the leader. Return None after an error."""
        try:
            with self._signals.interrupting():
                ahead = self._election.leader()
                where = f"standing by behind {ahead.owner}" if ahead else "standing by"
                self._tell(where)
                self._manager.tell("READY=1", status=where, stands_by=True)
                leadership = self._election.campaign()
        except (Unavailable, OutcomeUnknown, LeaseLost, StaleToken) as trouble:
            self._tell(f"cannot take part in the leader election, trying again: {trouble}")
            self._manager.tell(status=f"cannot stand by: {trouble}")
            self._pause(1.0 + chance.random())
            return None
        return LeadershipTerm(leadership, self._policy, self._signals, self._ttl_s)

    def _wait_out_crashed_leader(self, term: LeadershipTerm) -> bool:
        """Hold off if the previous leader crashed. Return whether the command may start."""
        if self._policy.hold_off_s and term.crashed_predecessor:
            self._tell(
                f"the previous leader {term.crashed_predecessor} did not resign, and its command may still be "
                f"running: holding off for {self._policy.hold_off_s:g} s before starting the command here"
            )
            term.note("holding off", "holding off")
            self._pause(self._policy.hold_off_s, term)
        return not term.why_stop()

    def _give_up(self, term: LeadershipTerm, *, silently: bool) -> None:
        lost = term.is_lost
        term.resign(silently=silently)
        self._tell(f"lost the lead of {self._name}" if lost else f"resigned from {self._name}")

    def _sit_out(self) -> None:
        self._failures.clear()
        self._tell(
            f"the command keeps failing on this machine: sitting out the election for {self._policy.sit_out_s:g} "
            "s, so that another machine can lead"
        )
        self._stay_out(self._policy.sit_out_s)

    def _stay_out(self, duration_s: float) -> None:
        if duration_s:
            self._tell(f"leaving the leader election for now; rejoining it in {duration_s:g} s")
            self._manager.tell(status=f"sitting out for {duration_s:g} s")
            self._pause(duration_s)
        self._signals.raise_if_stopped()

    def _keep_running(self, term: LeadershipTerm) -> int | None:
        """Run and restart the command while this process leads. Return an exit code only with ``once``."""
        while True:
            ended = self._new_command(term=term).run()
            if self._policy.once and not self._signals.stopping:
                # A command that was stopped may exit with 0 although its work is unfinished.
                return ended.code if ended.by_itself else ended.code or 1
            if ended.is_cut_off or term.why_stop():
                return None
            count = self._count_failure()
            if count > self._policy.restarts:
                self._tell(
                    f"giving up the leadership, because the command has failed {count} times in "
                    f"{self._policy.window_s:g} s; the last failure was: {ended.why}"
                )
                return None
            delay = GrowingPause(FIRST_DELAY_S, LONGEST_DELAY_S, jitter=AROUND)
            delay_s = delay.jittered_s(count - 1, chance.random())
            self._tell(f"{ended.why} (restart {count} of {self._policy.restarts} in {delay_s:.1f} s)")
            self._manager.tell(status=f"{ended.why}, restart {count} of {self._policy.restarts}")
            term.note("restarting", ended.why)
            self._pause(delay_s, term)
            if term.why_stop():
                return None

    def _count_failure(self) -> int:
        """Record a failure, and return how many there were within ``window_s``."""
        now = monotonic()
        self._failures.append(now)
        while self._failures[0] < now - self._policy.window_s:
            self._failures.popleft()
        return len(self._failures)

    def _pause(self, delay_s: float, term: LeadershipTerm | None = None) -> None:
        """Sleep, but not beyond a signal to stop or the end of ``term``."""
        until = monotonic() + delay_s
        while not self._signals.stopping and (now := monotonic()) < until:
            SUPERVISOR.reap()
            if term is not None and term.why_stop():
                return
            self._signals.wait(until if term is None else min(until, now + term.look_s))
