"""One process of a service. It answers the requests from a pipe in a bounded pool of threads."""

import contextlib
import enum
import logging
import os
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

from . import stock
from .contenders import THREADS, Contender, Held
from .tally import Step

WORK_S = 0.02
SLOW_WORK_S = 0.5
JOB_S = 20.0
JOB_STEP_S = 2.0


class Kind(enum.Enum):
    """What a request needs."""

    PLAIN = enum.auto()
    LOCKING = enum.auto()
    SLOW = enum.auto()
    """The lock, for so long that a fault can find its holder."""
    JOB = enum.auto()
    """The lock, for longer than a lease."""


class Notice(enum.Enum):
    """What a worker reports about itself."""

    READY = enum.auto()
    HOLDING = enum.auto()
    JOB_ENDED = enum.auto()
    ELECTED = enum.auto()


class Reply(NamedTuple):
    """The answer to a request that has succeeded. All processes read the same monotonic clock."""

    number: int
    at: float


def serve(pipe: Connection, *, contender: Contender, url: str, folder: Path, elects: bool) -> None:
    """Answer requests until the pipe brings None. Then finish those that have come, and close the client."""
    logging.disable(logging.CRITICAL)
    os.chdir(folder)
    sending = threading.Lock()
    job_began = threading.Event()
    library = contender.connect(url)

    def send(message: Notice | Reply | Step) -> None:
        with sending:
            pipe.send(message)

    @contextlib.contextmanager
    def step(held: Held, row: stock.Stock) -> Iterator[None]:
        held.check()
        began = time.monotonic()
        try:
            version = row.read()
            yield
            row.write(version)
        finally:
            send(Step(began, time.monotonic()))

    def work(held: Held) -> None:
        if contender.guard is None:
            time.sleep(WORK_S)
            return
        with stock.for_holder(contender.guard, held, folder) as row, step(held, row):
            time.sleep(WORK_S)

    def run_job(held: Held) -> None:
        assert contender.guard is not None
        job_began.set()
        deadline = time.monotonic() + JOB_S
        try:
            with stock.for_holder(contender.guard, held, folder) as row:
                while time.monotonic() < deadline:
                    with step(held, row):
                        send(Notice.HOLDING)
                        time.sleep(JOB_STEP_S)
        finally:
            send(Notice.JOB_ENDED)

    def insist_on_job() -> None:
        while not job_began.is_set():  # on a busy machine, the first try for the lock can time out
            try:
                library.run_locked(run_job)
            except Exception as error:  # each library has its own errors
                print(f"{contender.title}: the job got {error!r}", file=sys.stderr)
                time.sleep(SLOW_WORK_S)

    def work_slowly(held: Held) -> None:
        send(Notice.HOLDING)
        time.sleep(SLOW_WORK_S)

    def answer(number: int, kind: Kind) -> None:
        if kind is Kind.LOCKING:
            library.run_locked(work)
        elif kind is Kind.JOB:
            insist_on_job()
        elif kind is Kind.SLOW:
            library.run_locked(work_slowly)
        send(Reply(number, time.monotonic()))

    if elects:
        threading.Thread(target=library.lead, args=[lambda: send(Notice.ELECTED)], daemon=True).start()
    with contextlib.closing(library), ThreadPoolExecutor(THREADS) as threads:
        send(Notice.READY)
        for number, kind in iter(pipe.recv, None):
            threads.submit(answer, number, kind)  # a request that raises gets no reply, and so counts as not served
