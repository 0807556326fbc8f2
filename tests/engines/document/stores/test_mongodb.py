"""What is particular to MongoDB: the user's own client, servers without change streams, restarts, and old documents."""

import contextlib
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import holdfast
from holdfast._transport import gate as gates
from holdfast.errors import Misuse
from holdfast.lab.servers import eventually
from tests.support.waiting import hand_over

pymongo = pytest.importorskip("pymongo")
stores = pytest.importorskip("holdfast.engines.document.stores.mongodb")
watches = pytest.importorskip("holdfast.engines.document.stores.mongodb_watch")
servers = pytest.importorskip("holdfast.lab.servers.mongodb")

pytestmark = pytest.mark.live


@pytest.fixture
def client(mongodb_session: Any) -> Iterator[Any]:
    with pymongo.MongoClient(mongodb_session.url) as client:
        client.admin.command("ping")
        yield client


def test_a_client_of_the_users_keeps_its_settings_and_stays_open(client: Any) -> None:
    careless = pymongo.MongoClient(*client.address, w=0, readPreference="secondary", directConnection=True)
    for own in (client, careless):
        with holdfast.connect(stores.MongoStore(own, "shop", "locks")) as hf, hf.lock("x") as lease:
            assert lease.token > 0
        assert own.admin.command("ping")["ok"]
    careless.close()
    assert client.shop.locks.count_documents({}) > 0


@pytest.mark.parametrize(("option", "heartbeat_s"), [("", 2), ("&HeartbeatFrequencyMS=7000", 7)])
def test_a_hung_server_is_given_up_within_seconds_unless_the_url_says_otherwise(
    mongodb_url: str, option: str, heartbeat_s: int
) -> None:
    with contextlib.closing(stores.MongoStore(mongodb_url + option)) as store:
        options = store._documents().database.client.options
        assert (options.heartbeat_frequency, options.pool_options.connect_timeout) == (heartbeat_s, 2)


def test_a_new_client_passes_a_silent_host(client: Any) -> None:
    host, port = client.address
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = f"127.0.0.1:{silent.getsockname()[1]},{host}:{port}"
        # A client that waited for the silent host would outlast its patience.
        url = f"mongodb://{hosts}/silent?connectTimeoutMS=600000"
        with holdfast.connect(url, patience_s=30) as hf, hf.lock("x") as lease:
            assert lease.token > 0


def test_while_writes_hang_only_a_few_calls_open_a_connection(client: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gates, "ATTEMPT_EVERY_S", 3600.0)
    store = stores.MongoStore(client, "hung")
    with mock.patch.object(pymongo.collection.Collection, "update_one") as update:
        update.side_effect = pymongo.errors.NetworkTimeout("timed out")
        for _ in range(2):
            with pytest.raises(holdfast.OutcomeUnknown):
                store.write("x", "text", None, 60)
        assert store.read("x", 60) is None
        with pytest.raises(holdfast.Unavailable, match="was not sent"):
            store.write("x", "text", None, 0.01)
    store._writes._attempt_at = 0.0
    assert store.write("x", "text", None, 60)
    assert store.write("y", "text", None, 60), "one answer opens the gate for all"


@pytest.mark.parametrize(
    ("timeout_s", "times_left_s"),
    [(0.375, [0.375, None, None, 0.375]), (0.625, [0.625, None] * 2), (2, [2] + [1.5] * 3)],
)
def test_a_probe_has_time_for_an_answer(
    timeout_s: float, times_left_s: list[float | None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Calls follow each other at once, in virtual time. None stands for one that was held back."""
    waits_s: list[float] = []
    gate = gates.Gate("held back")
    monkeypatch.setattr(gates, "monotonic", lambda: sum(waits_s))
    monkeypatch.setattr(gates, "time", mock.Mock(sleep=waits_s.append))
    monkeypatch.setattr(gates, "LOOK_EVERY_S", 0.125)
    gate.timed_out()

    def call() -> float | None:
        with contextlib.suppress(holdfast.Unavailable):
            return gate.wait(timeout_s)

    assert [call() for _ in times_left_s] == times_left_s


def test_a_creation_reports_no_conflict_that_lacks_a_majority(tmp_path: Path) -> None:
    """The conflict may be with its own first attempt. If no read shows that, `check_backend` refuses the server."""

    class WithFailPoints(servers.MongoServer):
        def argv(self) -> list[str]:
            return [*super().argv(), "--setParameter", "enableTestCommands=1"]

    no_majority = {"failCommands": ["update"], "writeConcernError": {"code": 50, "errmsg": "no majority in time"}}
    with WithFailPoints(tmp_path) as server, pymongo.MongoClient(server.url) as own:
        store = stores.MongoStore(own)
        own.admin.command("configureFailPoint", "failCommand", mode="alwaysOn", data=no_majority)
        for _ in range(2):
            with pytest.raises(holdfast.OutcomeUnknown, match="no majority"):
                store.write("x", "text", None, 60)
        own.admin.command("configureFailPoint", "failCommand", mode="off")
        assert store.write("x", "other text", None, 60) is None
        assert store.read("x", 60).text == "text"


@pytest.mark.slow
def test_the_first_read_after_an_election_waits_for_a_majority(tmp_path: Path) -> None:
    """A new primary may show less than the old one had confirmed, which would look like a loss of data."""
    listener = mock.Mock(pymongo.monitoring.CommandListener)
    with servers.MongoServer(tmp_path) as server, pymongo.MongoClient(server.url, event_listeners=[listener]) as own:
        store = stores.MongoStore(own)
        version = store.write("x", "text", None, 60)
        store.read("x", 60)
        server.restart()
        assert [store.read("x", 60), store.read("x", 60)] == [("text", version)] * 2
    commands = [call.args[0].command for call in listener.started.call_args_list]
    levels = [command["readConcern"]["level"] for command in commands if "find" in command]
    assert (levels.count("linearizable"), levels[-1]) == (1, "majority")


def test_the_server_deletes_documents_that_nobody_needs_any_more(client: Any) -> None:
    store = stores.MongoStore(client, "cleaning")
    with holdfast.connect(store) as hf, hf.lock("x", ttl_s=3600) as lease:
        hf.cell("x").open(lease).put(b"v")
        found = {document["_id"].split(".")[0]: document for document in client.cleaning.holdfast.find()}
    assert "expires" not in found["cell"]
    assert "expires" not in found["holdfast"]
    left = found["queue"]["expires"] - client.admin.command("hello")["localTime"]
    assert left.total_seconds() > 86400, "a lease is never deleted"
    indexes = client.cleaning.holdfast.index_information().values()
    assert [index["key"] for index in indexes if index.get("expireAfterSeconds") == 0] == [[("expires", 1)]]


def test_without_change_streams_a_waiter_looks_from_time_to_time(tmp_path: Path) -> None:
    with servers.MongoServer(tmp_path, replica_set="") as server:
        hand_over(server.url)


@pytest.mark.parametrize(("option", "tries"), [("", 1), ("&maxPoolSize=1", 0)])
def test_a_watch_polls_if_its_stream_is_refused_or_would_take_the_only_connection(
    mongodb_url: str, option: str, tries: int, caplog: pytest.LogCaptureFixture
) -> None:
    reported: list[Any] = []
    refusal = pymongo.errors.OperationFailure("not authorized", 13)
    with (
        mock.patch("holdfast.engines.document.stores.mongodb_watch.REFUSED_S", 1e6),
        mock.patch("pymongo.collection.Collection.aggregate", side_effect=refusal) as aggregate,
        contextlib.closing(stores.MongoStore(mongodb_url + option)) as store,
        contextlib.closing(store.watch(lambda _, found: reported.append(found and found.text))) as watch,
    ):
        store.read("key", 60)
        watch.follow("key")
        eventually(lambda: reported)
        version = None
        for text in ("1", "2"):
            version = store.write("key", text, version, 60)
            eventually(lambda text=text: text in reported)
    assert aggregate.call_count == tries
    assert sum(one.levelname == "WARNING" and "changeStream" in one.getMessage() for one in caplog.records) == tries


def test_a_pause_that_cosmos_db_asks_for_is_kept() -> None:
    refusal = pymongo.errors.OperationFailure("Error=16500, RetryAfterMs=1500, Details='TooManyRequests'", 16500)
    assert stores._converted(refusal, writes=True).pause_s == 1.5


def test_a_server_that_is_killed_forgets_no_lock(tmp_path: Path) -> None:
    with servers.MongoServer(tmp_path) as server, holdfast.connect(server.url, patience_s=60) as hf:
        with hf.lock("x", ttl_s=300) as lease:
            server.restart()
            assert hf.lock("x").try_acquire() is None
            assert lease.state == "HELD"
        assert hf.lock("x").try_acquire() is not None


@pytest.mark.parametrize(
    ("url", "says"),
    [
        ("mongodb://user:pass/word@h/db", "password or token, percent-encode"),
        ("mongodb://h/db?replicaSet=a&replicaSet=b", "two values for the option 'replicaSet'"),
        ("mongodb://h/db?colection=x", "Unknown option"),
        ("mongodb://h/db?collection=", "must be the name of a collection"),
        ("mongodb:///db", "names no host"),
    ],
)
def test_a_wrong_url_is_refused_without_showing_its_password(url: str, says: str) -> None:
    with pytest.raises(Misuse, match=says) as refused:
        holdfast.connect(url)
    assert "word" not in str(refused.value).replace("password", "")


def test_a_client_for_asyncio_is_refused_with_what_to_use() -> None:
    with pytest.raises(Misuse, match=r"takes a pymongo\.MongoClient"):
        stores.MongoStore(pymongo.AsyncMongoClient(connect=False))


def test_a_watch_reports_a_write_that_was_not_yet_on_disk_when_it_began(mongodb_url: str) -> None:
    reported: set[str] = set()
    with contextlib.closing(stores.MongoStore(mongodb_url)) as store:
        hasty = store._documents().with_options(write_concern=pymongo.WriteConcern(w=1, j=False))
        for key in map(str, range(5)):
            with contextlib.closing(store.watch(lambda key, found: found and reported.add(key))) as watch:
                hasty.insert_one({"_id": key, "text": "{}", "version": "1"})
                watch.follow(key)
                eventually(lambda key=key: key in reported)


def test_a_watch_ends_its_stream_once_however_many_waits_begin_meanwhile() -> None:
    """Each request to end it takes a thread, and a connection that the pool then keeps."""
    documents, follows, reads, ended = mock.MagicMock(), threading.Event(), threading.Event(), threading.Event()
    documents.database.client.options.pool_options.max_pool_size = 100
    documents.aggregate.return_value.try_next.side_effect = lambda: reads.set() or (ended.wait(60) and None)
    watch = watches.MongoWatch(lambda: follows.wait(60) and documents, lambda key, found: None)
    watch.follow("first")
    follows.set()  # a stream that opened during that call would be ended by it
    try:
        assert reads.wait(60)
        with mock.patch.object(watches, "BackgroundThread") as thread_class:
            for key in map(str, range(20)):
                watch.follow(key)
        assert thread_class.call_count == 1
    finally:
        watch.close()
        ended.set()
