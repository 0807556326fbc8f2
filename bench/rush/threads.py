"""One process's part of a spike of threads."""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Sequence
from multiprocessing.connection import Connection

import holdfast

from .load import WORK_S, Load
from .subjects import OF_THREADS
from .tally import BYSTANDER_PAUSE_S, BYSTANDER_TTL_S, Hold, Tally, sleep_until


def serve(url: str, prefix: str, loads: Sequence[Load], pipe: Connection, *, has_bystander: bool) -> None:
    """Run the loads one after the other on one client, with names that begin with ``prefix``."""
    subject = OF_THREADS[loads[0].subject]
    with subject.connect(url) as client:
        subject.use(client, f"{prefix}-first-{os.getpid()}", None, lambda name: None)
        leases = []
        has_bystander = has_bystander and isinstance(client, holdfast.Client)
        if has_bystander:
            leases.append(client.lock(f"{prefix}-held", ttl_s=BYSTANDER_TTL_S).acquire())
            with contextlib.suppress(holdfast.Unsupported):  # a quorum that does not sync has no elections
                leases.append(client.election(f"{prefix}-led", BYSTANDER_TTL_S).campaign())
        for load in loads:
            _Callers(client, prefix, Tally(load, leases)).run(pipe, has_bystander)


class _Callers:
    """The threads of one load."""

    def __init__(self, client: holdfast.Client, prefix: str, tally: Tally) -> None:
        self._client = client
        self._prefix = prefix
        self._tally = tally
        self._load = tally.load
        self._started = threading.Event()

    def run(self, pipe: Connection, has_bystander: bool) -> None:
        threads = [_start(self._come_again) for _ in range(self._load.callers // self._load.processes)]
        self._tally.wait_for_start(pipe)
        threads.append(_start(lambda: self._tally.report_at_end(pipe)))
        if has_bystander:
            threads.append(_start(self._stand_by))
        self._started.set()
        for due in self._load.arrivals(self._tally.start):
            sleep_until(due)
            threads.append(_start(self._call))
        for thread in threads:
            thread.join()

    def _come_again(self) -> None:
        self._started.wait()
        while self._tally.is_running:
            self._call()

    def _call(self) -> None:
        def work(name: str) -> None:
            entered = self._tally.admit(key)
            time.sleep(WORK_S)
            self._tally.holds.append(Hold(name, entered, time.monotonic(), 1.0))

        load = self._load
        with self._tally.call() as key:
            OF_THREADS[load.subject].use(self._client, f"{self._prefix}-{load.draw_name()}", load.timeout_s, work)

    def _stand_by(self) -> None:
        while self._tally.is_running:
            with self._tally.bystander(), self._client.lock(f"{self._prefix}-free"):
                pass
            time.sleep(BYSTANDER_PAUSE_S)


def _start(target: Callable[[], None]) -> threading.Thread:
    thread = threading.Thread(target=target, daemon=True)
    thread.start()
    return thread
