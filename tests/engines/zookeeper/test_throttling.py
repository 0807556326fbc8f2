"""A ZooKeeper that refuses the requests which have waited longer than its `throttledOpWaitTime`."""

import itertools
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import holdfast
from holdfast.engines.zookeeper import requests
from holdfast.engines.zookeeper.errors import exceptions
from holdfast.engines.zookeeper.requests import RESENDS, Delete, GetData, Sync, ThrottledOpError
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from holdfast.model import ADMITTED, Change
from tests.support import zookeeper_rig

SYNC = Sync("/")
READ = GetData("/a", None)
WRITE = Delete("/a", -1)
THROTTLED = ThrottledOpError()
BROKEN = exceptions.ConnectionLoss()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ZooKeeperServer]:
    """A server that works on one request at a time, and throttles those that wait for more than a millisecond."""
    settings = "throttled_op_wait_time=1", "request_throttle_max_requests=1", "request_throttle_stall_time=5"
    options = [f"-Dzookeeper.{setting}" for setting in settings]
    with ZooKeeperServer(tmp_path_factory.mktemp("throttling"), "", *options) as server:
        yield server


def throttled(server: ZooKeeperServer) -> int:
    counters = dict(line.split("\t") for line in server.command("mntr").decode().splitlines())
    return int(counters["zk_throttled_ops"])


@pytest.mark.live
@pytest.mark.slow
def test_throttled_calls_are_retried(server: ZooKeeperServer) -> None:
    def count(number: int) -> None:
        with holdfast.connect(server.url, patience_s=20) as client:
            for turn in range(5):
                with client.lock("counter") as lease:
                    cell = client.cell("counter").open(lease)
                    cell.put(b"%d" % (int(cell.value or b"0") + 1))
                assert client.once(f"{number}-{turn}").call(lambda: number) == number

    before = throttled(server)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(count, range(4)))
    with holdfast.connect(server.url, patience_s=60) as client:
        assert client.cell("counter").read().value == b"20"
    assert throttled(server) > before


@pytest.mark.live
@pytest.mark.slow
def test_a_long_batch_of_reads_gets_through(server: ZooKeeperServer) -> None:
    with holdfast.connect(server.url, patience_s=30) as client, client.lock("long") as lease:
        cell = client.cell("long").open(lease)
        cell.put(changes=[Change(str(number), b"x") for number in range(300)])
        assert len(client.cell("long").read().entries) == 300


@pytest.mark.live
def test_a_throttled_start_of_a_session_is_retried(zookeeper_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = itertools.count(1)
    real_post = requests.post

    def post(client: Any, posted: Sequence[Any]) -> None:
        if type(posted[0][0]) is requests.Create2 and next(attempts) <= 6:
            for _, slot in posted:
                slot.set(THROTTLED)
        else:
            real_post(client, posted)

    monkeypatch.setattr(requests, "post", post)
    # Attempts that waited for their timeouts would use up the patience.
    with holdfast.connect(zookeeper_url, patience_s=10) as client, client.lock("x"):
        assert next(attempts) > 7


def test_a_waiter_whose_watch_was_throttled_sets_it_at_its_next_renewal() -> None:
    waiter = zookeeper_rig.Keeper(zookeeper_rig.ZooKeeper())
    waiter.state.deliver = waiter.signals.append
    holder = zookeeper_rig.Keeper(waiter.server)
    holder.enter("holder")
    waiter.on("GetData", THROTTLED, THROTTLED)
    waiter.enter("waiter")
    waiter.server.settle()
    waiter.renew("waiter")
    signals, _ = waiter.sees(lambda: holder.leave("holder"))
    assert signals == [ADMITTED]


def exchange(monkeypatch: pytest.MonkeyPatch, batch: list[Any], *answers: list[Any]) -> tuple[list[Any], list[Any]]:
    """Send ``batch`` to a server that gives these ``answers``. Return the batches that it got, and the replies."""
    received: list[Any] = []
    replies: list[Any] = []

    def post(client: Any, posted: Sequence[Any]) -> None:
        received.append([request for request, _ in posted])
        for (_, slot), answer in zip(posted, answers[len(received) - 1], strict=True):
            slot.set(answer)

    monkeypatch.setattr(requests, "post", post)
    requests.send(None, batch, replies.extend)
    assert len(received) == len(answers)
    return received, replies


def test_a_read_after_a_throttled_sync_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    _, replies = exchange(monkeypatch, [SYNC, READ], [THROTTLED, "stale"], ["/", "fresh"])
    assert replies == ["/", "fresh"]


def test_a_read_never_counts_if_its_sync_stays_throttled(monkeypatch: pytest.MonkeyPatch) -> None:
    _, replies = exchange(monkeypatch, [SYNC, READ], *[[THROTTLED, "stale"]] * (1 + RESENDS))
    assert replies == [THROTTLED, THROTTLED]


def test_a_throttled_write_is_left_to_its_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    received, replies = exchange(monkeypatch, [WRITE, READ], [THROTTLED, THROTTLED], ["data"])
    assert received[1:] == [[READ]]
    assert replies == [THROTTLED, "data"]


def test_nothing_is_repeated_after_the_connection_broke(monkeypatch: pytest.MonkeyPatch) -> None:
    _, replies = exchange(monkeypatch, [SYNC, READ], [THROTTLED, BROKEN])
    assert replies == [BROKEN, BROKEN]
