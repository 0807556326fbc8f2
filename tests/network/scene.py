"""What one case works with: hosts, the programs on them, and a judge of time that knows how busy the machine was.

Programs report what they were told and when, by the machine's monotonic clock. A delay is excused only as far as the
program's main thread, or a sleeping thread of the rig, was measured to wait for a processor at that time. A failed test
prints the reports and logs of its programs.
"""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.network.deployments import DEPLOYMENTS, Urls
from tests.network.hosts import Host, Network
from tests.network.tls import Tls

NEVER_S = 60.0
"""What has not happened after this time counts as never."""
FROZEN_S = 2.0
"""A longer stall is a frozen program. The shortest delay that a fault causes is 3 s."""
TICK_S = 0.05

WORK = "import sys, time\nwhile True: print(time.monotonic(), file=open(sys.argv[1], 'a')); time.sleep(0.1)"

# A program needs the processor mostly for its start. Many starts at once would stall those that run.
_starting = threading.Semaphore(2)


def wait_for(find: Callable[[], Any], what: str, *, within_s: float = NEVER_S) -> Any:
    until = time.monotonic() + within_s
    while not (found := find()):
        assert time.monotonic() < until, f"waited {within_s:.0f} s in vain for {what}"
        time.sleep(0.2)
    return found


class LagMonitor:
    """A thread outside the programs that only sleeps. When it wakes late, the machine was too busy for them too."""

    def __init__(self) -> None:
        self._delays: list[tuple[float, float]] = []
        threading.Thread(target=self._watch, daemon=True).start()

    def _watch(self) -> None:
        woke = time.monotonic()
        while True:
            due = woke + TICK_S
            time.sleep(TICK_S)
            woke = time.monotonic()
            self._delays.append((due, woke))

    def lost_s(self, start: float, end: float) -> float:
        """Return for how much of this time the lag monitor waited for a processor."""
        wait_for(lambda: self._delays[-1][1] >= end, "the lag monitor")
        return sum(max(0.0, min(woke, end) - max(due, start)) for due, woke in self._delays)


class Program:
    """The rig's end of a running ``application.py``."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self._process = process
        self._output = output
        self._numbers = itertools.count(1)

    def seen(self, event: str) -> dict[str, Any] | None:
        """Return the first report of ``event``, if there is one yet."""
        assert self._process.poll() is None, f"the program has ended with {self._process.returncode}"
        return next((report for report in map(json.loads, _lines(self._output)) if report["event"] == event), None)

    def wait(self, event: str) -> dict[str, Any]:
        return wait_for(lambda: self.seen(event), f"'{event}'")

    def begin(self, order: str, **arguments: Any) -> str:
        """Give an order, and return the event that reports its end."""
        label = f"{order} (order {next(self._numbers)})"
        self._process.stdin.write(json.dumps([label, order, arguments]).encode() + b"\n")
        return label

    def finish(self, label: str) -> Any:
        end = self.wait(label)
        assert not end["error"], f"{label} failed after {end['at'] - end['began']:.1f} s: {end['error']}"
        return end["result"]

    def do(self, order: str, **arguments: Any) -> Any:
        return self.finish(self.begin(order, **arguments))

    def starved_s(self, start: float, end: float) -> float:
        """Return for how much of this time the program's main thread waited for a processor, by the kernel's count."""
        gaps = itertools.pairwise(self.do("list_ticks"))
        return sum(after - before for (began, before), (ended, after) in gaps if ended > start and began < end)

    def use(self, names: str = "a", timeout_s: float | None = None) -> None:
        """Use a lock or a key for each letter of ``names``, all at once."""
        for label in [self.begin("use", name=name, timeout_s=timeout_s) for name in names]:
            self.finish(label)


def _lines(file: Path) -> list[str]:
    *whole, _ = file.read_text().split("\n")
    return whole


@dataclass
class Scene:
    """One case's hosts and programs. They end with ``stack``."""

    engine: str
    api: str
    urls: Urls
    folder: Path
    network: Network
    lag_monitor: LagMonitor
    tls: Tls
    stack: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)
    _programs: list[Program] = field(default_factory=list)

    def deploy_own_servers(self) -> None:
        """Start servers for this case alone, so that it may change them."""
        folder = self.stack.enter_context(tempfile.TemporaryDirectory(dir=self.folder.parent))
        deploy = contextlib.contextmanager(DEPLOYMENTS[self.engine])
        self.urls = self.stack.enter_context(deploy(Path(folder), self.tls))

    def host(self) -> Host:
        return self.stack.enter_context(self.network.host())

    def program(self, host: Host, url: str = "", **options: Any) -> Program:
        """Start a program whose client has ``options``. For the store, ``patience_s`` stands for ``within_s``."""
        settings = {
            "api": self.api,
            "url": url or self.urls.plain,
            "namespace": self.folder.name,
            "is_store": self.engine == "store",
            "options": options,
        }
        with _starting:
            process = self._start(host, "-m", "tests.network.application", json.dumps(settings))
            program = Program(process, self.folder / f"{host.address}.out")
            program.wait("ready")
        self._programs.append(program)
        return program

    def command(self, host: Host, *words: str) -> Callable[[], list[float]]:
        """Start a verb of ``holdfast``. Return a function that lists the moments at which its command has worked."""
        ticks = self.folder / f"{host.address}.ticks"
        ticks.touch()
        engine = ["--engine", self.urls.plain, "--namespace", self.folder.name]
        work = [sys.executable, "-Sc", WORK, str(ticks), "{}"]  # `each` insists on a place for its item
        with _starting:
            self._start(host, "-m", "holdfast", *words, *engine, "--", *work)
            wait_for((self.folder / f"{host.address}.log").read_text, "the verb to name its engine")
        return lambda: [float(line) for line in _lines(ticks)]

    def _start(self, host: Host, *arguments: str) -> subprocess.Popen[bytes]:
        out = self.stack.enter_context((self.folder / f"{host.address}.out").open("ab"))
        log = self.stack.enter_context((self.folder / f"{host.address}.log").open("ab"))
        command = [*host.prefix, sys.executable, *arguments]
        # No session of its own: Linux shares processors among sessions, so the programs would starve the servers.
        process = subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=out, stderr=log, process_group=0)
        self.stack.enter_context(process)
        self.stack.callback(_end, process)
        return process

    def is_late(self, due: float, happened: float, program: Program | None = None, *, allowed_s: float = 0) -> bool:
        """Return whether something came later than a lack of processors explains, from a second before it was due."""
        late_s = happened - due - allowed_s
        if late_s <= 0:
            return False
        starved_s = program.starved_s(due - 1, happened) if program else 0
        return late_s > max(starved_s, self.lag_monitor.lost_s(due - 1, happened))

    def check_that_nothing_froze(self) -> None:
        for program in self._programs:
            for (began, _), (ended, _) in itertools.pairwise(program.do("list_ticks")):
                is_frozen = self.is_late(began, ended, program, allowed_s=FROZEN_S)
                assert not is_frozen, f"the program was frozen for {ended - began:.1f} s"


def _end(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
