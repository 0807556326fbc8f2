"""One run of a job's command."""

import contextlib
import errno
import os
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from ...errors import LeaseLost, Misuse
from ...sync import Lease
from ..processes.cannot_start import CannotStart
from ..processes.child import Child, Limits, shell_code
from ..processes.process_table import PACE_S
from ..processes.signals import SIGNALS
from ..processes.supervisor import SUPERVISOR
from .capturing import CapturedOutput
from .collecting import collect
from .command import JobCommand

GRACE_S = 5.0
"""How long a command may take to end after SIGTERM before it gets SIGKILL."""

TIMED_OUT = 124
"""The exit code of a command that timed out, as with timeout(1)."""


class CommandOutcome(NamedTuple):
    """How a run ended. ``outputs`` has what was collected for each item, and ``cut`` the indexes of the truncated ones.

    ``stopped`` says that holdfast ended it, so that it counts for nothing. ``note`` is an error message, which a
    success has too if its output could not be collected.
    """

    code: int
    outputs: tuple[str, ...] = ()
    cut: tuple[int, ...] = ()
    stopped: bool = False
    note: str = ""
    # Whether a single item is too long for the system, which no retry changes.
    too_long: bool = False


class RunningCommand:
    """One run of a job's command, which is stopped before ``lease`` ends.

    Any thread may call `stop` at any time. If that happens before `run`, the command never starts.
    """

    def __init__(self, command: JobCommand, lease: Lease | None = None) -> None:
        self._limits = None if lease is None else Limits(lease, GRACE_S)
        self._command = command
        self._lock = threading.Lock()
        self._child: Child | None = None
        self._stopped = False
        self._timed_out = False

    def run(
        self,
        lines: Sequence[bytes],
        environment: Mapping[str, str],
        output: CapturedOutput | None = None,
    ) -> CommandOutcome:
        """Run the command for the items ``lines``, and wait for it.

        Without ``output``, it prints where this process does. Raises `CannotStart` if no item could ever be run, for
        example because the program is missing.
        """
        try:
            arguments = self._command.arguments(lines)
        except Misuse as wrong:
            return CommandOutcome(126, note=str(wrong))
        self._wait_for_lease()
        if output is not None and self._command.collect:  # This thread will be reading stdout.
            output.copy_in_thread()
        # Under the mutex, a `stop` either comes first and prevents the start, or finds the child.
        with self._lock:
            if self._stopped:
                return CommandOutcome(0, stopped=True)
            try:
                child = self._child = self._start(arguments, environment, output)
            except OSError as error:
                return self._not_started(arguments[0], len(lines), error)
            except LeaseLost:
                return CommandOutcome(0, stopped=True)
        return self._judge(child, self._follow(child, len(lines), output))

    def _wait_for_lease(self) -> None:
        """Wait while the lease is so short that the command would be stopped at once. Stop if the lease ends."""
        limits = self._limits
        while limits is not None and limits.spare_s(limits.lease.remaining_s) <= 0 and not self._stopped:
            if not limits.has_lease:
                self.stop()
            time.sleep(PACE_S)

    def _follow(self, child: Child, items: int, output: CapturedOutput | None) -> CommandOutcome:
        """Read the command's output until it ends or times out. Return that, with the code of `subprocess`."""
        outputs: tuple[str, ...] = ()
        cut: tuple[int, ...] = ()
        note = ""
        timer = self._start_timer()
        try:
            if (pipe := child.process.stdout) is not None:
                with pipe:
                    outputs, cut, note = collect(pipe, items, child.has_ended)
            elif output is not None:
                output.follow(child.has_ended)
            code = SUPERVISOR.wait(child, GRACE_S)
        finally:
            if timer is not None:
                timer.cancel()
        return CommandOutcome(code, outputs, cut, note=note)

    def _start_timer(self) -> threading.Timer | None:
        """Have the command stopped after its timeout, if it has one."""
        if self._command.timeout_s is None:
            return None
        timer = threading.Timer(self._command.timeout_s, self._time_out)
        timer.daemon = True
        timer.start()
        return timer

    def _judge(self, child: Child, ended: CommandOutcome) -> CommandOutcome:
        """Return what counts of a run: nothing if it was stopped, and its output only after a success."""
        # The signal that ends this process may have reached the command too, which can then exit with any code.
        may_be_interrupted = child.gone is not None and (ended.code != 0 or child.shares_group)
        is_interrupted = may_be_interrupted and SIGNALS.asks_to_end()
        if self._stopped or child.is_cut_off or is_interrupted:
            return CommandOutcome(ended.code, stopped=True)
        if self._timed_out:
            return CommandOutcome(TIMED_OUT, note=f"timed out after {self._command.timeout_s:g} s")
        return ended if ended.code == 0 else CommandOutcome(shell_code(ended.code))

    def _start(self, arguments: list[bytes], environment: Mapping[str, str], output: CapturedOutput | None) -> Child:
        stdout, stderr = (None, None) if output is None else (output.stdout.entry, output.stderr.entry)
        start = partial(
            SUPERVISOR.start,
            arguments,
            {**self._command.environment, **environment},
            self._limits,
            self._command.inherited_files,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE if self._command.collect else stdout,
            stderr=stderr,
        )
        if (program := self._command.program) is not None:
            with contextlib.suppress(OSError):  # It may have moved.
                return start(executable=program)
        return start()

    def _time_out(self) -> None:
        with self._lock:
            self._timed_out = self._end()

    @property
    def is_running(self) -> bool:
        """Whether the command has started, and has not yet exited."""
        with self._lock:
            return self._child is not None and not self._child.has_ended()

    def stop(self) -> None:
        """Stop the command and all that it started. If it has ended already, its outcome stays."""
        with self._lock:
            self._stopped = self._stopped or self._child is None or self._timed_out or self._end()

    def kill(self) -> None:
        """Stop the command without a grace, or cut short the grace of a stop."""
        self.stop()
        if self._child is not None and self._child.gone is not None:
            SUPERVISOR.stop(self._child, 0.0)

    def _end(self) -> bool:
        """Begin to stop the command, and return whether it was running."""
        if self._child is None or self._child.has_ended():
            return False
        SUPERVISOR.stop(self._child, GRACE_S)
        return True

    def _not_started(self, name: bytes, items: int, error: OSError) -> CommandOutcome:
        """Return the failure to start the program ``name``, or raise `CannotStart` if every item would fail so."""
        trouble = CannotStart(os.fsdecode(name), error)
        depends_on_items = self._command.placeholder in self._command.argv[0]
        if not depends_on_items and isinstance(error, (FileNotFoundError, PermissionError)):
            raise trouble from error
        return CommandOutcome(trouble.code, note=str(trouble), too_long=items == 1 and error.errno == errno.E2BIG)
