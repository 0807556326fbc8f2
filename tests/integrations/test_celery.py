"""Locks in Celery's workers, which run tasks in processes, threads and greenlets."""

import os
import signal
from collections.abc import Iterator
from typing import Any

import pytest
from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded

import holdfast
from holdfast import LeaseLost, Misuse
from holdfast.integrations.celery import current_lease, locked
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.sync.eviction import evict, find_claims
from tests.support.celery_live import Shop
from tests.support.observer import Observer

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(os.name == "nt", reason="prefork needs fork"),
]

POOLS = {"prefork": 3, "threads": 3, "gevent": 3}

PROGRAM = """
import os, time
from pathlib import Path

from celery import Celery
import holdfast
from holdfast.integrations.celery import current_lease, locked

app = Celery("shop", broker=os.environ["ENGINE"], backend=os.environ["ENGINE"])
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, worker_prefetch_multiplier=1)
hf = holdfast.connect(os.environ["ENGINE"])
boot = hf.lock(f"boot:{os.getpid()}", ttl_s=60).acquire()  # by the parent, for as long as it lives


@app.task
@locked(hf, "count", on_busy="wait", timeout_s=40)
def count():
    cell = hf.cell("count").open(current_lease())
    seen = int(cell.value or 0)
    time.sleep(0.002)
    cell.put(b"%d" % (seen + 1))
    return seen, os.getpid(), boot.state


def until_open(name):
    with Path("begun").open("a") as notes:
        notes.write(f"{os.getpid()} {name}\\n")
    while not Path(name).exists():
        time.sleep(0.02)
    return name


@app.task
@locked(hf, "report:{user}", on_busy="skip", ttl_s=8.0)
def report(user, gate):
    return until_open(gate)


@app.task(default_retry_delay=0.1)
@locked(hf, "book:{user}", ttl_s=600.0)
def book(user, gate):
    return until_open(gate)


@app.task(soft_time_limit=0.5)
@locked(hf, "book:{user}", on_busy="wait", ttl_s=600.0)
def book_soon(user, gate):
    return until_open(gate)


@app.task
def keep():
    with hf.lock("kept", sticky=True, ttl_s=600.0):
        return os.getpid()
"""


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    """A worker of each pool, with a queue of its name."""
    folder = tmp_path_factory.mktemp("shop")
    with RedisServer(tmp_path_factory.mktemp("broker")) as server:
        shop = Shop(folder, server.url, PROGRAM)
        for pool, size in POOLS.items():
            quick = ("--without-gossip", "--without-mingle", "--without-heartbeat")
            shop.start(pool, "worker", "-P", pool, "-c", str(size), "-Q", pool, "-n", f"{pool}@here", *quick)
        try:
            for pool in POOLS:
                eventually(lambda pool=pool: " ready." in shop.said(pool), 100)
            yield shop
        finally:
            shop.close()


@pytest.fixture
def view(shop: Shop) -> Iterator[Observer]:
    view = Observer(shop.url)
    yield view
    view.close()


def begun(shop: Shop, gate: str) -> list[int]:
    """The processes in which a task waits, or waited, for ``gate``."""
    notes = shop.folder / "begun"
    lines = notes.read_text().splitlines() if notes.exists() else []
    return [int(line.split()[0]) for line in lines if line.endswith(f" {gate}")]


def test_tasks_of_all_pools_take_turns_and_parents_keep_their_locks(shop: Shop, view: Observer) -> None:
    tasks = [shop.send("count", queue=pool) for _ in range(12) for pool in POOLS]
    answers = [task.get(timeout=40) for task in tasks]
    assert sorted(seen for seen, _, _ in answers) == list(range(36))  # each saw the one before it
    states = {pool: {answers[at][2] for at in range(place, 36, 3)} for place, pool in enumerate(POOLS)}
    assert states == {"prefork": {"LOST"}, "threads": {"HELD"}, "gevent": {"HELD"}}  # a fork holds nothing
    for process in shop.started:
        assert len(view.holders(f"boot:{process.pid}")) == 1


def test_a_task_whose_lock_is_held_is_skipped_or_queued_again(shop: Shop) -> None:
    report, book = (shop.send(task, 7, "first", queue="prefork") for task in ("report", "book"))
    eventually(lambda: len(begun(shop, "first")) == 2)
    assert shop.send("report", 7, "other", queue="threads").get(timeout=40) is None
    assert shop.send("report", 8, "shop.py", queue="gevent").get(timeout=40) == "shop.py"  # another name
    again = shop.send("book", 7, "shop.py", queue="threads")
    eventually(lambda: "Retry in" in shop.said("threads"))
    assert not again.ready()
    (shop.folder / "first").touch()
    assert (report.get(timeout=40), book.get(timeout=40)) == ("first", "first")
    assert again.get(timeout=40) == "shop.py"


@pytest.mark.slow
def test_a_killed_process_of_the_pool_leaves_its_task_to_another_which_does_not_skip_it(shop: Shop) -> None:
    task = shop.send("report", 1, "killed", queue="prefork")
    eventually(lambda: len(begun(shop, "killed")) == 1)
    os.kill(begun(shop, "killed")[0], signal.SIGKILL)
    eventually(lambda: len(begun(shop, "killed")) == 2, 40)  # once the lease of the dead one is over
    (shop.folder / "killed").touch()
    assert task.get(timeout=40) == "killed"


def test_a_soft_time_limit_ends_a_working_or_waiting_task_and_releases_its_lock(shop: Shop, view: Observer) -> None:
    first = shop.send("book_soon", 3, "never", queue="prefork", soft_time_limit=8)
    eventually(lambda: len(begun(shop, "never")) == 1)
    for task in (shop.send("book_soon", 3, "never", queue="prefork"), first):
        with pytest.raises(SoftTimeLimitExceeded):
            task.get(timeout=40)
    assert len(begun(shop, "never")) == 1
    eventually(lambda: view.claims("book:3") == ())


@pytest.mark.slow
def test_a_worker_that_stops_releases_the_locks_of_its_processes(shop: Shop, view: Observer) -> None:
    """The last test here. A process of a pool ends by os._exit."""
    assert shop.send("keep", queue="prefork").get(timeout=40) != shop.started[0].pid
    assert len(view.holders("kept")) == 1
    shop.close()
    assert view.claims("kept") == ()
    assert [view.claims(f"boot:{process.pid}") for process in shop.started] == [(), (), ()]


def test_a_task_whose_lease_was_lost_fails_whatever_it_returned() -> None:
    with holdfast.connect("memory://lost") as hf, Celery("eager") as app:

        @app.task
        @locked(hf, "x")
        def work() -> str:
            assert [*evict(hf, find_claims(hf, "lock", current_lease().name))]
            return "done"

        task: Any = work
        assert isinstance(task.apply().result, LeaseLost)


def test_what_cannot_be_locked_raises_misuse_with_advice() -> None:
    hf = holdfast.connect("memory://")

    async def later() -> None: ...

    with pytest.raises(Misuse, match="goes below"):
        locked(hf, "x")(later)
    with pytest.raises(Misuse, match="'retry', 'skip' or 'wait'"):
        locked(hf, "x", on_busy="raise")  # type: ignore[arg-type]
    with pytest.raises(Misuse, match="timeout_s"):
        locked(hf, "x", timeout_s=-3)
    with pytest.raises(Misuse, match="is not a parameter"):
        locked(hf, "x:{user}")(lambda: None)
    with pytest.raises(Misuse, match="@locked"):
        current_lease()
