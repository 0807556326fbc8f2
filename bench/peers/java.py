"""Redisson, Curator and ShedLock: build bench/java with Maven if its sources have changed, and run its processes."""

import contextlib
import functools
import json
import mmap
import re
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from holdfast.lab.bench.contest import Contest

from . import Missing, Peer

SOURCES = Path(__file__).parents[1] / "java"
POM = SOURCES / "pom.xml"
BUILT = Path(__file__).parents[2] / "build" / "bench-java"
CLASSPATH = BUILT / "classpath"

OPTIONS = ("-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
"""The JVM options: a small heap, the serial garbage collector, and only the first JIT tier, which warms up quickly."""
WARM_UP = 1000
"""How many times a Java process acquires and releases a lock to warm up the JIT compiler before it is measured."""
WARM_UP_S = 10.0
"""The seconds for which Java threads compete for a lock to warm up the JIT compiler before they are measured."""
JVMS = 4
"""The number of Java processes over which the threads that compete for a lock are spread.

The Python benchmarks use up to 32 processes, but that many JVMs would take minutes to warm up. Besides, a Java service
usually runs many threads that share one client.
"""
PATIENCE_S = 40.0
"""The seconds to wait for a Java worker process to answer. The limit is high because Redisson's fair lock stalls for
5 s per waiter if it loses a wake-up.
"""
MOST = 1000
"""The maximum number of threads in one Java process. Process n numbers its threads from n * MOST, so no two
threads get the same number.
"""


def command(kind: str) -> Callable[[str], list[str]]:
    """Return a function that builds, from a server URL, the command line of a Java benchmark process. ``kind`` names
    the lock to use, such as "FairLock".

    `JavaTeam` appends two more arguments: the process's first thread number, and the path of a file through which
    the processes share counters.
    """
    return lambda url: ["java", *OPTIONS, "-cp", _built(), "Worker", kind, url]


@functools.cache
def _built() -> str:
    for tool in ("javac", "mvn"):
        if not shutil.which(tool):
            raise Missing(f"{tool} is not installed")
    newest = max(path.stat().st_mtime for path in SOURCES.rglob("*") if path.is_file())
    if not CLASSPATH.exists() or CLASSPATH.stat().st_mtime < newest:
        goals = ["compile", "dependency:build-classpath", f"-Dmdep.outputFile={CLASSPATH}"]
        maven = ["mvn", "--quiet", "--batch-mode", f"--file={POM}", *goals]
        done = subprocess.run(maven, capture_output=True, text=True, check=False)
        if done.returncode:
            errors = re.findall(r"\[ERROR\] (.+)", done.stdout)
            raise Missing(f"Maven: {errors[0][:200] if errors else 'failed'}")
        CLASSPATH.touch()
    return f"{BUILT / 'classes'}:{CLASSPATH.read_text().strip()}"


class JavaTeam:
    """Java processes whose threads compete for one lock, as the processes of `holdfast.lab.bench.team.Team` do."""

    def __init__(self, peer: Peer, url: str, jvms: int = JVMS) -> None:
        self._command = peer.make(url)
        self._jvms = jvms
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Self:
        with self._stack:
            file = self._stack.enter_context(tempfile.NamedTemporaryFile())
            file.truncate(24)
            self._board = memoryview(mmap.mmap(file.fileno(), 24)).cast("q")
            self._workers = [self._start(str(n * MOST), file.name) for n in range(self._jvms)]
            self._answers(self._workers)
            self._stack = self._stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.close()

    def _start(self, *arguments: str) -> subprocess.Popen[str]:
        worker = subprocess.Popen(
            [*self._command, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1
        )
        self._stack.callback(worker.wait)
        self._stack.callback(worker.kill)
        return worker

    def pair_times(self, count: int) -> list[float]:
        """Acquire and release a lock ``count`` times in a single Java process. Return how many
        seconds each repetition took.
        """
        (answer,) = self._ask(self._workers[:1], f"pairs {count}")
        return list(answer["times"])

    def contest(self, threads: int, seconds: float, inside_s: float) -> Contest:
        """Let ``threads`` Java threads compete for the lock, and return the results."""
        board, workers = self._board, self._workers
        board[0], board[1], board[2] = -1, 0, 0
        started = time.perf_counter()
        for worker in workers:
            self._tell(worker, f"contend {inside_s * 1e6:.0f} {threads // len(workers)}")
        time.sleep(seconds)
        in_time, elapsed = board[1], time.perf_counter() - started
        board[2] = 1
        shares = self._answers(workers)
        return Contest(
            seconds=elapsed,
            handovers_in_time=in_time,
            handovers=board[1],
            waits=[waits for share in shares for waits in share["waits"]],
            cpu_s=sum(share["cpu"] for share in shares),
            calls=0,
        )

    def _ask(self, workers: Sequence[subprocess.Popen[str]], line: str) -> list[Any]:
        for worker in workers:
            self._tell(worker, line)
        return self._answers(workers)

    @staticmethod
    def _tell(worker: subprocess.Popen[str], line: str) -> None:
        assert worker.stdin is not None
        worker.stdin.write(line + "\n")

    def _answers(self, workers: Sequence[subprocess.Popen[str]]) -> list[Any]:
        """Return a line of JSON from each process. Processes that take too long are killed, and an error is raised."""
        with _ended_later(workers):
            lines = [worker.stdout.readline() for worker in workers if worker.stdout]
        if not all(lines):
            raise RuntimeError(f"a JVM ended, or did not answer within {PATIENCE_S:g} s")
        return [json.loads(line) for line in lines]


@contextlib.contextmanager
def _ended_later(workers: Sequence[subprocess.Popen[str]]) -> Iterator[None]:
    """Kill the processes ``workers`` if the ``with`` block is still running after `PATIENCE_S` seconds."""

    def end() -> None:
        for worker in workers:
            worker.kill()

    timer = threading.Timer(PATIENCE_S, end)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
