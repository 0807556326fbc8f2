"""Processes that are killed or paused while they use SQLite."""

import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Any

import pytest

import holdfast
from holdfast import Unavailable
from holdfast._runtime.threads import drive
from holdfast.engines.sqlite import listener
from holdfast.lab.servers import eventually
from tests.support.client_control import set_patience
from tests.support.observer import Observer
from tests.support.pauses import pause, wait_stopped
from tests.support.peer import Peer

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type StartPeer = Callable[..., Peer]


@pytest.fixture
def view(observer: Callable[[str], Observer], sqlite_url: str) -> Observer:
    return observer(sqlite_url)


@pytest.fixture
def folder(sqlite_url: str) -> Path:
    return Path(sqlite_url.removeprefix("sqlite://")).parent


def waiter(pool: ThreadPoolExecutor, view: Observer, client: Any, ttl_s: float = 60.0) -> Future[tuple[Any, float]]:
    """Somebody who waits for ``x`` already: its lease, and when it got it."""

    def wait() -> tuple[Any, float]:
        lease = client.lock("x", ttl_s=ttl_s).acquire(timeout_s=60)
        return lease, time.monotonic()

    before = view.waiters("x")
    future = pool.submit(wait)
    eventually(lambda: view.waiters("x") > before)
    return future


# -- killed


def test_the_next_is_in_at_once_after_the_holder_was_killed(
    sqlite_url: str, view: Observer, connect: Connect, start_peer: StartPeer, record_property: Callable[..., None]
) -> None:
    client = connect(sqlite_url)
    took_ms: list[float] = []
    with ThreadPoolExecutor(1) as pool:
        for _ in range(5):
            holder = start_peer(sqlite_url)
            token = holder.do("acquire", "x", 600.0)
            next_one = waiter(pool, view, client)
            killed_at = time.monotonic()
            holder.signal(signal.SIGKILL)
            lease, entered_at = next_one.result()  # its time is over long before the dead one's lease
            assert lease.token > token
            assert view.holders("x") == [lease.token]
            lease.release()
            took_ms.append((entered_at - killed_at) * 1000)
    record_property("killed_to_entered_ms", round(median(took_ms), 1))
    print(f"killed to entered: median {median(took_ms):.1f} ms, most {max(took_ms):.1f} ms")


def test_a_death_is_noticed_although_the_idle_background_thread_wakes_late(
    sqlite_url: str, view: Observer, start_peer: StartPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a waiter takes the datagram that woke that thread, the kernel puts the thread back to sleep."""
    real, is_idle = listener._wait_function, threading.Event()

    def late(receiver):
        wait = real(receiver)

        def wait_and_wake_late(timeout_s):
            while timeout_s is None:
                is_idle.set()
                wait(None)
                time.sleep(0.3)
                if wait(0):
                    return True
            return wait(timeout_s)

        return wait_and_wake_late

    monkeypatch.setattr(listener, "_wait_function", late)
    holder = start_peer(sqlite_url)
    holder.do("acquire", "x", 600.0)
    with ThreadPoolExecutor(1) as pool, holdfast.connect(sqlite_url) as client:
        drive(client.session.listen())
        assert is_idle.wait(60)
        next_one = pool.submit(client.lock("x", ttl_s=600).acquire)
        eventually(lambda: view.waiters("x"))
        time.sleep(0.5)
        holder.signal(signal.SIGKILL)
        assert next_one.result(60).is_held


def test_a_killed_waiter_is_passed_over(
    sqlite_url: str, view: Observer, connect: Connect, start_peer: StartPeer
) -> None:
    client, dead = connect(sqlite_url), start_peer(sqlite_url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    dead.order("acquire", "x", 600.0)
    eventually(lambda: view.waiters("x") == 1)
    dead.signal(signal.SIGKILL)
    dead.process.wait()
    with ThreadPoolExecutor(1) as pool:
        last = waiter(pool, view, client)
        lease.release()
        last.result()[0].release()


@pytest.mark.quick_on("aio")
def test_a_transaction_whose_process_was_killed_never_was(
    sqlite_url: str, view: Observer, connect: Connect, start_peer: StartPeer
) -> None:
    writer = start_peer(sqlite_url)
    writer.do("acquire", "x", 600.0)
    writer.do("open", "ledger")
    writer.do("put", "whole")
    with ThreadPoolExecutor(1) as pool:
        next_one = waiter(pool, view, connect(sqlite_url))
        writer.order("signal_inside", signal.SIGKILL)
        lease, _ = next_one.result()
    assert view.claims("half") == ()
    assert view.cell("ledger").value == b"whole"
    lease.release()


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("left", ["as it was", "without its index", "with half a frame at its end"])
def test_what_killed_writers_had_committed_is_recovered_from_the_log(
    sqlite_url: str, folder: Path, connect: Connect, start_peer: StartPeer, left: str
) -> None:
    writer = start_peer(sqlite_url)
    token = writer.do("acquire", "x", 600.0)
    writer.do("open", "ledger")
    writer.do("put", "all of it")
    writer.signal(signal.SIGKILL)
    writer.process.wait()
    log = folder / "holdfast.db-wal"
    assert b"all of it" in log.read_bytes()
    assert b"all of it" not in (folder / "holdfast.db").read_bytes()
    if left == "without its index":
        (folder / "holdfast.db-shm").unlink()
    if left == "with half a frame at its end":
        with log.open("ab") as end:
            end.write(log.read_bytes()[32 : 32 + 2000])
    client = connect(sqlite_url)
    lease = client.lock("x").acquire(timeout_s=60)
    assert lease.token > token
    opened = client.cell("ledger").open(lease)
    assert opened.value == b"all of it"
    opened.put(b"and more")
    lease.release()


# -- paused


@pytest.mark.quick_on("aio")
def test_a_paused_holder_keeps_its_lock_until_its_lease_ends(
    sqlite_url: str, view: Observer, start_peer: StartPeer
) -> None:
    paused = start_peer(sqlite_url)
    token = paused.do("acquire", "x", 600.0)
    pause(paused.process, sqlite_url)
    assert view.holders("x") == [token]  # each look would tombstone a dead one
    paused.signal(signal.SIGCONT)
    paused.do("release")


def test_a_waiter_that_is_paused_when_its_turn_comes_costs_its_lease_and_no_more(
    sqlite_url: str, view: Observer, connect: Connect, start_peer: StartPeer
) -> None:
    client, paused = connect(sqlite_url), start_peer(sqlite_url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    paused.order("acquire", "x", 0.8)
    eventually(lambda: view.waiters("x") == 1)
    with ThreadPoolExecutor(1) as pool:
        last = waiter(pool, view, client)
        pause(paused.process, sqlite_url)
        lease.release()
        entered, _ = last.result()
        entered.release()
    paused.signal(signal.SIGCONT)
    assert paused.answer() > entered.token  # it queued up once more


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("end", [signal.SIGCONT, signal.SIGKILL])
def test_a_process_stopped_inside_a_transaction_holds_others_up_until_it_goes_on_or_dies(
    sqlite_url: str, view: Observer, connect: Connect, start_peer: StartPeer, end: signal.Signals
) -> None:
    client, culprit = connect(sqlite_url), start_peer(sqlite_url)
    lease = client.lock("held", ttl_s=1.2).acquire()
    culprit.do("acquire", "theirs", 60.0)
    culprit.order("signal_inside", signal.SIGSTOP)
    wait_stopped(culprit.process)
    set_patience(client, 0.6)
    with pytest.raises(Unavailable, match="busy"):
        client.lock("x").try_acquire()
    assert lease.wait_lost(60.0)  # nobody could renew it
    set_patience(client, 60.0)
    culprit.signal(end)
    if end == signal.SIGCONT:
        culprit.answer()
        assert len(view.claims("half")) == len(view.claims("theirs")) == 1
        culprit.do("release")
    eventually(lambda: not view.claims("theirs"))
    client.lock("x").acquire(timeout_s=60).release()
