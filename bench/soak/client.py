"""The client process of a soak test, which does one kind of work and measures itself."""

import contextlib
import faulthandler
import functools
import gc
import logging
import multiprocessing
import os
import signal
import sqlite3
import sys
import threading
import time
import traceback
from collections import Counter
from multiprocessing.connection import Connection
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self

from holdfast.engines import engine_for
from holdfast.engines.document.sweeper import Sweeper
from holdfast.engines.memory import MemoryEngine

from .limits import SHRUNK, Stored
from .work import Work

STEP = 128
"""How many operations the test's child process is asked to perform in one batch."""

STUCK_S = 120.0
"""How many seconds to wait for an answer from the test's child process before considering it stuck."""

PROCESS_NAME = "soak-client"

_processes = threading.Lock()
"""Guards all use of processes: when `multiprocessing` starts one, it polls those of the other threads too."""


class Failed(Exception):
    """Raised if a test process could not go on. The message says why."""


class Own(NamedTuple):
    """The resources that a test process uses now, such as memory, threads and open files."""

    memory_mb: float
    objects: int
    """The number of memory blocks that Python has allocated. It is a more exact sign of a leak than ``memory_mb``."""
    descriptors: int
    threads: int
    stored: Stored | None
    """How many entries holdfast's in-memory engine stores in the test process, or None with any other engine."""


class Client:
    """Controls a child process that uses locks for a long time, so that it can be checked for resource leaks.

    Leaving the ``with`` block terminates the process.
    """

    def __init__(self, work: type[Work], url: str) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=_serve, args=(theirs, work, url), name=PROCESS_NAME, daemon=True)
        with _processes:
            self._process.start()
        theirs.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._pipe.close()
        with _processes:
            self._process.kill()
            self._process.join()
            self._process.close()

    def idle(self, seconds: float) -> None:
        """Leave the process alone for ``seconds``. Raises `Failed` as soon as it dies."""
        if self._pipe.poll(seconds):
            raise Failed("the client's process ended")

    def do(self, numbers: range, until: float = float("inf")) -> int:
        """Have the child process run one operation of its workload for each number in
        ``numbers``. Return how many it ran.

        Operations run in batches. No batch starts after ``until``, a `time.monotonic` time. Raises `Failed` if the
        process reports an error, hangs or dies.
        """
        for start in range(0, len(numbers), STEP):
            if time.monotonic() >= until:
                return start
            self._request(numbers[start : start + STEP])
        return len(numbers)

    def own(self) -> Own:
        """Return the child process's current resource usage, such as its memory, threads and open files."""
        found: Own = self._request("own")
        return found

    def cpu_s(self) -> float:
        """Return the processor time that the process has used."""
        found: float = self._request("cpu")
        return found

    def lost(self) -> int:
        """Return how many locks the child process has lost, or failed to acquire, during the test."""
        found: int = self._request("lost")
        return found

    def close(self) -> None:
        """Tell the child process to close its holdfast clients. The process keeps running."""
        self._request("close")

    def _request(self, command: object) -> Any:
        """Send a command to the process, and return the answer.

        Raises `Failed` if the process is stuck or reports an error.
        """
        try:
            self._pipe.send(command)
            if not self._pipe.poll(STUCK_S):
                raise Failed(f"the client is stuck: no answer within {STUCK_S:.0f} s; {self._stacks()}")
            answer = self._pipe.recv()
        except EOFError, ConnectionError:
            raise Failed("the client's process ended") from None
        if isinstance(answer, str):
            raise Failed(answer)
        return answer

    def _stacks(self) -> str:
        """Make the child process print a stack trace of each thread. Return a note about this for an error message."""
        if not hasattr(faulthandler, "register") or self._process.pid is None:
            return "this system cannot print the stacks of its threads"
        os.kill(self._process.pid, signal.SIGUSR1)
        time.sleep(1)
        return "the stacks of its threads are printed above"


def end_clients() -> None:
    """Kill the process of every `Client`, so that the threads that use them stop."""
    with _processes:
        for process in multiprocessing.active_children():
            if process.name == PROCESS_NAME:
                process.kill()


def _serve(pipe: Connection, kind: type[Work], url: str) -> None:
    """Run the child process of a soak test: execute the parent's commands from ``pipe`` until the pipe is closed.

    If a command raises an exception, the reply is the traceback as a string.
    """
    # Ignore Ctrl-C. The parent process handles it, and then terminates this child.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if hasattr(faulthandler, "register"):
        faulthandler.register(signal.SIGUSR1, file=sys.__stderr__ or 2)
    # Silence holdfast's logger, which would otherwise print a message for every lost lock.
    logging.getLogger("holdfast").setLevel(logging.CRITICAL)
    _shrink(url)
    work: Work | None = None
    with contextlib.suppress(EOFError, ConnectionError):
        while True:
            command = pipe.recv()
            answer: object = None
            try:
                if command == "own":
                    answer = _own(url)
                elif command == "cpu":
                    answer = time.process_time()
                elif command == "lost":
                    answer = work.lost() if work is not None else 0
                elif command == "close":
                    if work is not None:
                        work.close()
                    work = None
                else:
                    work = work or kind(url)
                    work.do(command)
            except Exception:
                answer = traceback.format_exc(limit=-4)
            pipe.send(answer)


def _shrink(url: str) -> None:
    """Lower the bounds in `SHRUNK`, for the engine at ``url``."""
    engine_for(url)  # imports its modules
    for name, bounds in SHRUNK.items():
        if module := sys.modules.get(f"holdfast.{name}"):
            vars(module).update(bounds)


def _own(url: str) -> Own:
    """Measure this process's memory, open file descriptors and threads.

    If ``url`` names the in-memory engine, also count the entries that it stores.
    """
    stored = _memory(url) if url.startswith("memory:") else None
    uncounted = _even_out()
    # Python's own cache of attributes keeps up to 4,096 of their names.
    sys._clear_internal_caches()
    gc.collect()
    process = Path("/proc/self")
    memory = next(line for line in (process / "status").read_text().splitlines() if line.startswith("VmRSS"))
    return Own(
        memory_mb=int(memory.split()[1]) / 1024,
        objects=sys.getallocatedblocks() - uncounted,
        descriptors=len(list((process / "fd").iterdir())),
        threads=len(list((process / "task").iterdir())),
        stored=stored,
    )


def _even_out() -> int:
    """Bring what is bounded, but comes and goes, into the same state at each measurement.

    Return the number of blocks that cannot be treated so. Those are the keys that a sweep has listed, at most two
    pages, and what `sqlite3` remembers of deleted cursors.
    """
    zookeeper, boto = sys.modules.get("holdfast.engines.zookeeper.state"), sys.modules.get("botocore.client")
    uncounted = 0
    for one in gc.get_objects():
        kind = type(one)
        if kind is functools._lru_cache_wrapper and one.cache_parameters()["maxsize"] is not None:
            one.cache_clear()
        elif kind is Sweeper:
            uncounted += sum(map(len, gc.get_referents(one._keys)))  # an iterator keeps its whole list
        elif issubclass(kind, sqlite3.Connection):
            uncounted += _count_deleted_cursors(one)
        elif zookeeper is not None and kind is zookeeper.SessionState:
            one._tombstones.clear()  # the paths that it deletes when they are old; they count as stored entries
        elif boto is not None and issubclass(kind, boto.BaseClient):
            _ = one.exceptions  # builds the classes of its errors, which the first conflict would do at any time
    return uncounted


def _count_deleted_cursors(connection: sqlite3.Connection) -> int:
    """Count the connection's weak references to deleted cursors. It drops them only at every 200th new cursor."""
    lists = [referent for referent in gc.get_referents(connection) if isinstance(referent, list)]
    return sum(reference() is None for references in lists for reference in references)


_had: Counter[str] = Counter()
"""For each in-memory engine's URL, a running total of its tombstones."""


def _memory(url: str) -> Stored:
    """Count the entries stored by the in-memory engine at ``url``, to check for leaks.

    The engine's temporary records of released locks are not a leak. They are deleted here, and counted
    separately as expiring entries.
    """
    engine = engine_for(url)
    assert isinstance(engine, MemoryEngine)
    with engine.lock:
        _had[url] += len(engine.tombstones)
        engine.tombstones.clear()
        lasting = sum(len(space) for space in vars(engine).values() if isinstance(space, (dict, list, set)))
    return Stored(lasting, _had[url])
