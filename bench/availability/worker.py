"""One process of a service. It answers the requests from a pipe in a bounded pool of threads."""

from __future__ import annotations

import contextlib
import enum
import logging
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

from .contenders import THREADS, Contender

WORK_S = 0.02
SLOW_WORK_S = 0.5


class Kind(enum.Enum):
    """What a request needs."""

    PLAIN = enum.auto()
    LOCKING = enum.auto()
    SLOW = enum.auto()
    """The lock, for so long that a fault can find its holder."""


class Notice(enum.Enum):
    """What a worker reports about itself."""

    READY = enum.auto()
    HOLDING = enum.auto()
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
    library = contender.connect(url)

    def send(message: Notice | Reply) -> None:
        with sending:
            pipe.send(message)

    def work_slowly() -> None:
        send(Notice.HOLDING)
        time.sleep(SLOW_WORK_S)

    def answer(number: int, kind: Kind) -> None:
        if kind is Kind.LOCKING:
            library.run_locked(lambda: time.sleep(WORK_S))
        elif kind is Kind.SLOW:
            library.run_locked(work_slowly)
        send(Reply(number, time.monotonic()))

    if elects:
        threading.Thread(target=library.lead, args=[lambda: send(Notice.ELECTED)], daemon=True).start()
    with contextlib.closing(library), ThreadPoolExecutor(THREADS) as threads:
        send(Notice.READY)
        for number, kind in iter(pipe.recv, None):
            threads.submit(answer, number, kind)  # a request that raises gets no reply, and so counts as not served
