"""A worker process of a benchmark. It obeys commands from a pipe until the pipe is closed."""

import contextlib
import logging
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Generator
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection
from typing import Any

from ...errors import HoldfastError
from .contender import Contender

LAST, HANDOVERS, STOP = range(3)
"""Indices of the numbers that all workers share: the last holder, the count of hand-overs, and whether to stop.

Only the holder of the lock writes the first two.
"""


@contextlib.contextmanager
def interrupts_held_back() -> Generator[None]:
    """Delay Ctrl-C and similar signals until the block ends. Processes started in it keep them blocked."""
    if not hasattr(signal, "pthread_sigmask"):
        yield
        return
    # Start the resource tracker before the signals are blocked, because its start unblocks them.
    resource_tracker.ensure_running()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM, signal.SIGHUP})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def work(number: int, pipe: Connection, shared: Any, parent: int) -> None:
    """Execute commands from a pipe, and send the results back. An error is the last result, and ends the process."""
    logging.getLogger("holdfast").setLevel(logging.ERROR)
    try:
        if hasattr(signal, "pthread_sigmask"):
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
        pipe.send("here")
        while True:
            (make,) = pipe.recv()
            lock: Contender = make()
            with lock:
                # The first use also connects to the server, so it is not measured.
                pass
            pipe.send("ready")
            _serve(number, lock, pipe, shared, parent)
            lock.close()
            pipe.send("finished")
    except EOFError, BrokenPipeError:  # The parent process has ended or closed the pipe.
        pass
    except HoldfastError as error:
        pipe.send(error)
    except Exception as error:
        pipe.send(HoldfastError(f"a worker failed: {type(error).__name__}: {error}"))


def _serve(number: int, lock: Contender, pipe: Connection, shared: Any, parent: int) -> None:
    """Run the main loop of a benchmark's worker process: receive commands from ``pipe`` and execute them on ``lock``,
    until the command ``finish`` arrives.
    """
    while True:
        command, *given = pipe.recv()
        if command == "contest":
            (inside_s,) = given
            pipe.send(_contest(number, lock, inside_s, shared, parent))
        elif command == "wait":
            settle_s, measure_s = given
            _wait(lock, pipe, settle_s, measure_s)
        else:
            return


def _contest(number: int, lock: Contender, inside_s: float, shared: Any, parent: int) -> tuple[list[float], float, int]:
    """Compete for ``lock``, holding it for ``inside_s`` each time, until the benchmark ends.

    ``number`` identifies this worker, and ``parent`` is the benchmark's pid. Return each acquisition's waiting time,
    the CPU time used, and the number of requests sent.
    """
    cpu_s = time.process_time()
    calls = lock.calls
    waits: list[float] = []
    counting = True
    while counting:
        asked = time.perf_counter()
        with lock:
            waits.append(time.perf_counter() - asked)
            if shared[LAST] != number:
                if shared[LAST] >= 0:  # the first acquisition is no hand-over
                    shared[HANDOVERS] += 1
                shared[LAST] = number
            if inside_s:
                time.sleep(inside_s)
            # Check for the end of the benchmark only after getting the lock. That way, the waits still under way at the
            # end, which may be the longest, are counted too.
            counting = not shared[STOP] and _is_running(parent)
    return waits, time.process_time() - cpu_s, lock.calls - calls


def _is_running(parent: int) -> bool:
    """Return whether the benchmark, whose pid is ``parent``, is still there."""
    if sys.platform == "win32":  # there, `getppid` goes on naming a parent that has ended
        process = multiprocessing.parent_process()
        return process is not None and process.is_alive()
    return os.getppid() == parent


def _wait(lock: Contender, pipe: Connection, settle_s: float, measure_s: float) -> None:
    """Measure how much CPU time and how many server requests this process uses while it waits for ``lock``. Send these
    figures and the elapsed time through ``pipe``.

    The measurement starts after a warm-up of ``settle_s`` seconds, and lasts ``measure_s`` seconds.
    """
    # A helper thread tries to acquire the lock, and blocks because another process holds it. Meanwhile, this thread
    # measures the cost of that waiting.
    failed: list[Exception] = []

    def take() -> None:
        try:
            with lock:
                pass
        except Exception as error:
            failed.append(error)

    taker = threading.Thread(target=take, name="lab-taker")
    taker.start()
    time.sleep(settle_s)
    since = time.perf_counter(), time.process_time(), lock.calls
    time.sleep(measure_s)
    until = time.perf_counter(), time.process_time(), lock.calls
    pipe.send(tuple(after - before for before, after in zip(since, until, strict=True)))
    taker.join()
    if failed:
        raise failed[0]
    pipe.send("had it")
