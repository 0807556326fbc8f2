"""Runs a batch job's command as a child process. Stopping the command also stops all processes that it started."""

from __future__ import annotations

import contextlib
import errno
import os
import subprocess
import threading
from collections.abc import Generator, Mapping, Sequence
from dataclasses import dataclass

from ..errors import Misuse
from ..processes.cannot_start import CannotStart
from ..processes.child import KILL, end_processes, send_to_group, shell_code
from ..processes.environment import environment_for_command
from .collecting import collect
from .command import JobCommand

GRACE_S = 5.0
"""How long a command may take to end after SIGTERM before it gets SIGKILL."""

TIMED_OUT = 124
"""The exit code that is reported for a command that timed out. The Unix tool timeout(1) uses the same code."""


@dataclass(frozen=True)
class CommandOutcome:
    """The exit code and output from running a batch job's command once, for one or more input items."""

    code: int
    # The command's output for each input item, if output was collected.
    outputs: tuple[str, ...] = ()
    # The indexes of the entries in `outputs` that were truncated.
    cut: tuple[int, ...] = ()
    # True if the batch job cancelled this subprocess before it could finish.
    stopped: bool = False
    # An error message, such as "timed out". A successful subprocess can have one too, if its
    # output could not be collected.
    note: str = ""
    # Whether the command line is too long for the system, which no retry changes.
    too_long: bool = False


class RunningCommand:
    """One execution of the user's command in a batch job, as a child process.

    Any thread may call `stop` at any time. If that happens before `run`, the command never starts.
    """

    def __init__(self, command: JobCommand) -> None:
        self._command = command
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._stopped = False
        self._timed_out = False
        self._ending: threading.Thread | None = None

    def run(
        self,
        lines: Sequence[bytes],
        environment: Mapping[str, str],
        stdout: int | None = None,
        stderr: int | None = None,
    ) -> CommandOutcome:
        """Run the user's command as a child process, wait for it to end, and return the outcome. ``lines`` are the
        batch job's input items to process.

        ``stdout`` and ``stderr`` are file descriptors, by default those of this process. Raises `CannotStart` if no
        item could ever be run, for example because the program is missing.
        """
        try:
            arguments = self._command.arguments(lines)
        except Misuse as wrong:
            return CommandOutcome(126, note=str(wrong))
        with self._lock:
            if self._stopped:
                return CommandOutcome(0, stopped=True)
            try:
                process = self._process = self._start(arguments, environment, stdout, stderr)
            except OSError as error:
                return self._not_started(arguments[0], error)
        outputs: tuple[str, ...] = ()
        cut: tuple[int, ...] = ()
        note = ""
        with self._time_limit():
            if process.stdout is not None:
                outputs, cut, note = collect(process.stdout, len(lines), lambda: _has_ended(process))
            code = process.wait()
        if process.stdout is not None:
            process.stdout.close()
        if self._ending is not None:
            self._ending.join()
        if self._stopped:
            return CommandOutcome(code, stopped=True)
        if self._timed_out:
            return CommandOutcome(TIMED_OUT, note=f"timed out after {self._command.timeout_s:g} s")
        if code != 0:
            return CommandOutcome(shell_code(code))
        return CommandOutcome(0, outputs, cut, note=note)

    @contextlib.contextmanager
    def _time_limit(self) -> Generator[None]:
        """Stop the child process if the ``with`` block takes longer than the configured timeout."""
        if self._command.timeout_s is None:
            yield
            return
        timer = threading.Timer(self._command.timeout_s, self._time_out)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()

    def _time_out(self) -> None:
        with self._lock:
            self._timed_out = self._end()

    def stop(self) -> None:
        """Stop the child process and all processes that it started: SIGTERM first, then
        SIGKILL after `GRACE_S` seconds.

        If the child has already exited, its result stays unchanged.
        """
        with self._lock:
            self._stopped = self._stopped or self._process is None or self._ending is not None or self._end()

    def _end(self) -> bool:
        """Start a background thread that terminates the running command and its process group. Return False if
        the command is not running.
        """
        process = self._process
        if process is None or _has_ended(process):
            return False
        self._ending = self._ending or threading.Thread(target=_end_group, args=(process,), daemon=True)
        if not self._ending.ident:
            self._ending.start()
        return True

    def kill(self) -> None:
        """Kill the child process and all processes that it started. Do nothing if the child is not running."""
        with self._lock:
            if self._process is not None and not _has_ended(self._process):
                self._stopped = True
                _send_signal(self._process, KILL)

    def _start(
        self,
        arguments: list[bytes],
        environment: Mapping[str, str],
        stdout: int | None,
        stderr: int | None,
    ) -> subprocess.Popen[bytes]:
        options = {
            "stdin": subprocess.DEVNULL,
            "stdout": subprocess.PIPE if self._command.collect else stdout,
            "stderr": stderr,
            "env": {**environment_for_command(), **environment},
        }
        if os.name == "nt":
            return subprocess.Popen([os.fsdecode(argument) for argument in arguments], **options)  # type: ignore[call-overload,no-any-return]
        # The command gets its own process group, so that Ctrl-C reaches only this process, which then stops the
        # command in an orderly way.
        files = self._command.inherited_files
        return subprocess.Popen(arguments, process_group=0, pass_fds=files, **options)  # type: ignore[call-overload,no-any-return]

    def _not_started(self, name: bytes, error: OSError) -> CommandOutcome:
        """Return a failed outcome for items of a batch job, because starting the program ``name`` raised ``error``.

        Raises `CannotStart` instead if every item would fail: all items use the same program, and it is
        missing or not executable.
        """
        trouble = CannotStart(os.fsdecode(name), error)
        depends_on_items = self._command.placeholder in self._command.argv[0]
        if not depends_on_items and isinstance(error, (FileNotFoundError, PermissionError)):
            raise trouble from error
        return CommandOutcome(trouble.code, note=str(trouble), too_long=error.errno == errno.E2BIG)


def _has_ended(process: subprocess.Popen[bytes]) -> bool:
    if process.returncode is not None:
        return True
    if not hasattr(os, "waitid"):
        return process.poll() is not None
    try:
        # WNOWAIT leaves the exit code for the thread that waits for the process.
        return os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
    except ChildProcessError:
        return True


def _end_group(process: subprocess.Popen[bytes]) -> None:
    """End a command's processes with SIGTERM, and after `GRACE_S` seconds with SIGKILL."""
    end_processes(lambda signum: _send_signal(process, signum), GRACE_S)


def _send_signal(process: subprocess.Popen[bytes], signum: int) -> bool:
    """Send a signal to the process group of a command. Return False if no process is left in the group."""
    if os.name != "nt":
        return send_to_group(process.pid, signum)
    if signum:
        # On Windows, `terminate` raises PermissionError if the process is already exiting.
        with contextlib.suppress(PermissionError):
            process.terminate()
    return process.poll() is None
