"""One process's callers, as threads. `tasks` is the same for asyncio."""

from __future__ import annotations

import contextlib
import functools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from multiprocessing.connection import Connection

import redis

import holdfast

from ..rush.tally import Refused
from . import peers
from .job import OF_HOLDFAST, START_S, Job, LockOptions
from .tally import Tally
from .watch import Watch, has_token

Sell = Callable[[int | None], None]
"""The work under the lock. It takes the holder's token."""
Buy = Callable[[], None]


def serve(job: Job, pipe: Connection) -> None:
    """Say that the callers are ready, receive a `Window`, and send a `Report`, until the process is killed."""
    with _selling(job) as buy:
        while True:
            # The threads start before the round does, because hundreds of them take a while.
            round_begun = Future[Tally]()
            callers = [
                threading.Thread(target=_come_again, args=(buy, round_begun), daemon=True)
                for _ in range(job.setting.callers)
            ]
            for caller in callers:
                caller.start()
            pipe.send(None)
            tally = Tally(pipe.recv())
            round_begun.set_result(tally)
            for caller in callers:
                caller.join()
            pipe.send(tally.report())


def _come_again(buy: Buy, round_begun: Future[Tally]) -> None:
    tally = round_begun.result()
    while (began := time.monotonic()) < tally.window.end:
        try:
            buy()
        except Exception as error:
            tally.note_failure(began, error)
        else:
            tally.note_sale(began)


@contextlib.contextmanager
def _selling(job: Job) -> Iterator[Buy]:
    with contextlib.ExitStack() as stack:
        stock_url = job.setting.stock_url
        stock = stack.enter_context(redis.Redis.from_url(stock_url)) if stock_url else None
        sell = functools.partial(_sell, Watch(job.watch_file), stock, job.stock_key)
        if job.kind in OF_HOLDFAST:
            yield _under_holdfast(job, stack.enter_context(holdfast.connect(job.setting.lock_url)), sell)
        elif job.kind == "none":
            yield lambda: sell(None)
        else:
            peer = stack.enter_context(peers.for_threads(job)) if job.kind == "peer" else None
            yield _behind_mutex(job, peer, sell)


def _sell(watch: Watch, stock: redis.Redis | None, key: str, token: int | None) -> None:
    has_sold = False
    watch.enter(token)
    try:
        if stock is not None:
            # Two requests, so that a second holder would lose a sale from the count.
            stock.set(key, int(stock.get(key) or 0) + 1)
        has_sold = True
    finally:
        watch.leave(has_sold=has_sold)


def _under_holdfast(job: Job, client: holdfast.Client, sell: Sell) -> Buy:
    options = job.lock_options
    # The first lock also connects, which may take longer than a sale's timeout.
    with client.lock(job.name, **options | LockOptions(timeout_s=START_S)) as first:
        reads_token = job.kind != "sticky" or has_token(first)

    def buy() -> None:
        with client.lock(job.name, **options) as lease:
            sell(lease.token if reads_token else None)

    return buy


def _behind_mutex(job: Job, peer: peers.Peer | None, sell: Sell) -> Buy:
    mutex = threading.Lock()
    timeout_s = job.setting.timeout_s

    def buy() -> None:
        deadline = time.monotonic() + timeout_s
        if not mutex.acquire(timeout=timeout_s):
            raise Refused
        try:
            if peer is not None and not peer.acquire(max(0.0, deadline - time.monotonic())):
                raise Refused
            try:
                sell(None)
            finally:
                if peer is not None:
                    peer.release()
        finally:
            mutex.release()

    return buy
