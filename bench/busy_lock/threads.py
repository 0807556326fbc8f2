"""One process's callers, as threads. `tasks` is the same for asyncio."""

import contextlib
import functools
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from multiprocessing.connection import Connection

import redis

import holdfast

from ..rush.tally import Refused
from . import by_hand, peers
from .job import MAX_SIZE, OF_HOLDFAST, START_S, Job, LockOptions
from .tally import Tally
from .watch import Watch, has_token

type Sell = Callable[[int | None, int], None]
"""The work under the lock. It takes the holder's token, and the number of orders."""
type Buy = Callable[[], None]


def serve(job: Job, pipe: Connection) -> None:
    """Connect, say so, and answer the rounds of `Crew.call_in_loops` until the process is killed."""
    with _selling(job) as buy:
        pipe.send(None)
        while True:
            # The threads start before the round does, because hundreds of them take a while.
            round_begun = Future[Tally]()
            callers = [
                threading.Thread(target=_come_again, args=(buy, round_begun), daemon=True) for _ in range(pipe.recv())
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
            yield lambda: sell(None, 1)
        elif job.kind == "by-hand":
            peer = stack.enter_context(peers.for_threads(job))
            yield by_hand.ThreadBatcher(peer, sell, job.setting.timeout_s).buy
        else:
            peer = stack.enter_context(peers.for_threads(job)) if job.kind == "peer" else None
            yield _behind_mutex(job, peer, sell)


def _sell(watch: Watch, stock: redis.Redis | None, key: str, token: int | None, orders: int) -> None:
    sales = 0
    watch.enter(token)
    try:
        if stock is not None:
            # Two requests, so that a second holder would lose a sale from the count.
            sold = int(stock.get(key) or 0)
            if commit_s := watch.counts.commit_s:
                time.sleep(commit_s)
            stock.set(key, sold + orders)
        sales = orders
    finally:
        watch.leave(sales=sales)


def _under_holdfast(job: Job, client: holdfast.Client, sell: Sell) -> Buy:
    options = job.lock_options
    # The first lock also connects, which may take longer than a sale's timeout.
    with client.lock(job.name, **options | LockOptions(timeout_s=START_S)) as first:
        reads_token = job.kind != "sticky" or has_token(first)
    if job.kind == "batched":
        return _in_batches(job, client, sell)

    def buy() -> None:
        with client.lock(job.name, **options) as lease:
            sell(lease.token if reads_token else None, 1)

    return buy


def _in_batches(job: Job, client: holdfast.Client, sell: Sell) -> Buy:
    @client.batched(job.name, timeout_s=job.setting.timeout_s, max_size=MAX_SIZE)
    def sell_all(lease: holdfast.Lease, orders: Sequence[None]) -> list[None]:
        sell(lease.token, len(orders))
        return [None] * len(orders)

    return functools.partial(sell_all, None)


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
                sell(None, 1)
            finally:
                if peer is not None:
                    peer.release()
        finally:
            mutex.release()

    return buy
