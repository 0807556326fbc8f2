"""Keep a command running on exactly one of the machines that run this code. POSIX only.

One thread makes all decisions. It sleeps until a signal arrives, a child process ends, the command sends a message,
or a timer runs out.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
from collections import deque
from collections.abc import Callable, Sequence

from ..chance import chance
from ..clock import monotonic
from ..core.locks.options import ttl_of
from ..errors import LeaseLost, OutcomeUnknown, StaleToken, Unavailable, Unsupported
from ..processes.supervisor import SUPERVISOR
from ..sync import Client
from .command import LeaderCommand
from .policy import RestartPolicy
from .service_manager import ServiceManager
from .signals import SignalHandler, StopRequested, name_of
from .state_file import StateFile
from .term import LeadershipTerm

FIRST_DELAY_S, LONGEST_DELAY_S = 0.2, 30.0
"""The shortest and the longest delay, in seconds, before a failed program is restarted. Random
jitter is applied afterwards.
"""

DOUBLINGS = 10
"""The maximum number of times that the delay between restarts is doubled. This limit only avoids computing huge
numbers. The delay itself stops growing earlier, at `LONGEST_DELAY_S`.
"""


class LeaderRunner:
    """A supervisor that runs a command whenever this process is the leader of the election ``name``.

    ``tell`` is called with a one-line message for the user about each event. The constructor raises `Misuse` for
    invalid options, and `Unsupported` for options that the engine does not support.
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
        # Stay the elected leader until the lease really expires, even if a renewal fails. This class watches the expiry
        # time itself, and stops the user's command before then.
        self._election = client.election(name, ttl_s, on_unsure="keep_until_deadline")
        self._ttl_s = ttl_of(client.capabilities, ttl_s)
        self._signals = SignalHandler()
        self._state = None if state_file is None else StateFile(state_file, self._ttl_s)
        self._manager = ServiceManager(self._state)
        self._command = LeaderCommand(name, command, policy, tell, self._manager, self._signals)
        self._client = client
        self._name = name
        self._policy = policy
        self._tell = tell
        self._failures: deque[float] = deque()

    def run(self) -> int:
        """Campaign for leadership, and run the user's command whenever this process is the leader. Return an
        exit code for this process.

        Normally this method runs until a signal arrives. It returns 0 after SIGTERM, and 128 + n after another signal
        n. With ``RestartPolicy(once=True)``, it returns the command's exit code as soon as the command ends.

        Raises `CannotStart` if the command cannot be started, and `Unavailable` if the engine
        cannot be reached at the start.
        """
        self._client.ping()
        manager = self._manager
        with (
            SUPERVISOR.in_charge(self._client, is_single=True),
            contextlib.closing(self._command.inbox),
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
        """Return whether the thread that renews this client's leases is keeping up, so that
        no renewal is long overdue.
        """
        session = self._client.session
        due = min((claim_state.due for claim_state in list(session.claim_states.values())), default=math.inf)
        return session.runtime.now() - due < session.patience_s + 1.0

    # The following methods cover one term as the leader, from the election until the leadership ends.

    def _lead_once(self) -> int | None:
        """Wait until this process is elected, and run the user's command until its leadership ends.

        Returns an exit code if this process must exit as well, and None otherwise.
        """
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
            # If the previous leader crashed, its child processes may still be running. If we did not finish waiting for
            # them, the next leader must wait too. It only waits after a crash, so make our exit look like one.
            self._give_up(term, silently=bool(term.silent) and not may_run)
        self._signals.raise_if_stopped()
        if code is None and term.request is not None:
            self._stay_out(term.request.stay_out_s)
        elif code is None and len(self._failures) > self._policy.restarts:
            self._sit_out()
        return code

    def _campaign(self) -> LeadershipTerm | None:
        """Stand for election, and wait until this process is the leader. Return the object that tracks its term of
        leadership, or None after an error.
        """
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
        """Wait `RestartPolicy.hold_off_s` seconds if the election's previous leader crashed. The processes that it
        started may still be running, and need time to end.

        Return True if this process may now start its work, or False if it should no longer be the leader.
        """
        if self._policy.hold_off_s and term.silent:
            self._tell(
                f"the previous leader {term.silent} did not resign, and its command may still be running: holding "
                f"off for {self._policy.hold_off_s:g} s before starting the command here"
            )
            term.note("holding off", "holding off")
            self._pause(self._policy.hold_off_s, term)
        return not term.why_not()

    def _give_up(self, term: LeadershipTerm, *, silently: bool) -> None:
        lost = term.is_lost
        # With `silently`, we leave no notice of our resignation. The next leader then treats it as a crash, and
        # waits before starting work.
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
        """Stay out of the election for ``duration_s`` seconds, so that this process does not
        become the leader in that time.
        """
        if duration_s:
            self._tell(f"leaving the leader election for now; rejoining it in {duration_s:g} s")
            self._manager.tell(status=f"sitting out for {duration_s:g} s")
            self._pause(duration_s)
        self._signals.raise_if_stopped()

    # The following methods run the user's command (CMD) while this process leads, and restart it after failures.

    def _keep_running(self, term: LeadershipTerm) -> int | None:
        """Run the user's command while this process is the elected leader. Restart the command
        after failures, up to a limit.

        The result is None, except in run-once mode. In that mode, return the command's exit
        code instead of restarting it.
        """
        while True:
            ended = self._command.run(term)
            if self._policy.once and not self._signals.stopping:
                # If the command was stopped rather than ending by itself, it may exit with 0 although its work is
                # unfinished. Return 1 instead of 0 in that case.
                return ended.code if ended.by_itself else ended.code or 1
            if ended.is_cut_off or term.why_not():
                return None
            count = self._count_failure()
            if count > self._policy.restarts:
                self._tell(
                    f"giving up the leadership, because the command has failed {count} times in "
                    f"{self._policy.window_s:g} s; the last failure was: {ended.why}"
                )
                return None
            delay_s = min(LONGEST_DELAY_S, FIRST_DELAY_S * 2 ** min(count - 1, DOUBLINGS)) * (0.5 + chance.random())
            self._tell(f"{ended.why} (restart {count} of {self._policy.restarts} in {delay_s:.1f} s)")
            self._manager.tell(status=f"{ended.why}, restart {count} of {self._policy.restarts}")
            term.note("restarting", ended.why)
            self._pause(delay_s, term)
            if term.why_not():
                return None

    def _count_failure(self) -> int:
        """Record that the supervised child process has failed. Return how often it has failed in the last ``window_s``
        seconds, a setting of the restart policy.
        """
        now = monotonic()
        self._failures.append(now)
        while self._failures[0] < now - self._policy.window_s:
            self._failures.popleft()
        return len(self._failures)

    def _pause(self, delay_s: float, term: LeadershipTerm | None = None) -> None:
        """Sleep for ``delay_s`` seconds. Return early if this process is told to stop, or if ``term``, its current
        term as leader, has to end.
        """
        until = monotonic() + delay_s
        while not self._signals.stopping and (now := monotonic()) < until:
            SUPERVISOR.reap()
            if term is not None and term.why_not():
                return
            self._signals.wait(until if term is None else min(until, now + term.look_s))
