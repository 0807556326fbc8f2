"""Starts, pauses, resumes and kills the worker processes of a fault-injection test. All of them are stopped at
the end, even after an error.
"""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from ..._util.clock import now
from ...errors import HoldfastError
from ..history import Writer
from ..proxy import TcpProxy
from .targets import StormTarget

PATIENCE_S = 60.0
"""The default timeout, in seconds, when a fault-injection test waits for its worker processes, for example
until they have all started.
"""


class Interrupted(Exception):
    """Raised when the user interrupts a fault-injection test, for example with Ctrl-C."""


class MemberProcess:
    """A child process that uses locks while a test injects faults."""

    module = "holdfast.lab.storm.process"

    def __init__(self, options: Mapping[str, Any], proxies: Sequence[TcpProxy] = ()) -> None:
        self.name: str = options["who"]
        self.proxies = proxies
        self.stopped = False
        folder = Path(options["folder"])
        with (folder / "stderr").open("ab") as errors:
            self.process = subprocess.Popen(
                [sys.executable, "-m", self.module],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, process_group=0,
            )  # fmt: skip
        # Send the options through stdin, not as arguments: the URL among them may contain a password, and other users
        # can see a process's arguments.
        self.send(json.dumps(options))
        assert self.process.stdout is not None
        os.set_blocking(self.process.stdout.fileno(), False)
        self._output = b""

    def send(self, line: str) -> None:
        """Write a line to the stdin of the process."""
        assert self.process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.write(f"{line}\n".encode())
            self.process.stdin.flush()

    def has_reported(self, word: str) -> bool:
        """Return whether this child process has printed the status word ``word`` on its stdout so far."""
        assert self.process.stdout is not None
        self._output += self.process.stdout.read() or b""
        return word.encode() in self._output.split()

    def pause(self) -> None:
        """Pause the process (SIGSTOP)."""
        self.stopped = True
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Let the paused process continue."""
        self.stopped = False
        self.process.send_signal(signal.SIGCONT)

    @property
    def alive(self) -> bool:
        """Whether the process has not ended yet."""
        return self.process.poll() is None

    def end(self) -> None:
        """Kill the process, even if it is paused, and close its streams and proxies."""
        self.process.kill()
        self.process.wait()
        for stream in (self.process.stdin, self.process.stdout):
            assert stream is not None
            with contextlib.suppress(OSError):
                stream.close()
        for proxy in self.proxies:
            proxy.close()


class StormCrew:
    """The worker processes of a fault-injection test, with methods to start and end them."""

    def __init__(self, target: StormTarget, options: dict[str, Any], folder: Path, check: Callable[[], None]) -> None:
        self.target = target
        self.options = options
        self.folder = folder
        self.check = check
        """A callback that raises `Interrupted` if the user has asked to abort the test."""
        self.members: list[MemberProcess] = []
        self.write = Writer(folder, "nemesis")
        self._numbers = itertools.count(1)

    def start(self) -> MemberProcess:
        """Start one more member, behind proxies, and return it without waiting until it has connected."""
        proxies: list[TcpProxy] = []
        try:
            for host, port in self.target.hosts:
                proxies.append(TcpProxy(port, host))
            ports = zip(self.target.hosts, (proxy.port for proxy in proxies), strict=True)
            url = self.target.through(dict(ports)) if proxies else self.target.url
            member = MemberProcess({**self.options, "url": url, "who": f"m{next(self._numbers)}"}, proxies)
        except BaseException:
            for proxy in proxies:
                proxy.close()
            raise
        self.members.append(member)
        return member

    def kill(self, member: MemberProcess) -> None:
        """Kill a process of the test, and record the time of its death."""
        at = now()
        member.process.kill()
        member.process.wait()
        self.write("killed", at=at, until=now(), who=member.name)
        self.members.remove(member)
        member.end()

    def wait_until(self, condition: Callable[[], Any], what: str, patience_s: float = PATIENCE_S) -> None:
        """Wait until ``condition()``, which ``what`` describes, is true.

        Raises `HoldfastError` after ``patience_s``, or if a member exits by itself.
        """
        until = now() + patience_s
        while not condition():
            self.check()
            for member in self.members:
                if not member.alive:
                    raise HoldfastError(
                        f"the test process {member.name} unexpectedly ended with exit code "
                        f"{member.process.returncode}: {self.errors()}"
                    )
            if now() > until:
                raise HoldfastError(
                    f"timed out after {patience_s:.0f} s, because this condition never became true: {what}. "
                    f"{self.errors()}"
                )
            time.sleep(0.05)

    def errors(self) -> str:
        """Return the last 2,000 characters that the test's processes have written to stderr."""
        return (self.folder / "stderr").read_text()[-2000:]

    def close(self) -> None:
        """End all processes of the test, and close the file of recorded events."""
        for member in self.members:
            member.end()
        self.members.clear()
        self.write.close()
