"""What a free lock and a hand-over cost on MySQL and Kubernetes, request by request."""

import contextlib
import queue
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from holdfast.engines import engine_for
from holdfast.engines.document import advisory_waits, observed_queues, timing, unused_queues
from holdfast.engines.document.client import DocumentClient
from holdfast.engines.document.names import key_of
from holdfast.engines.document.stores.kubernetes import KubernetesStore
from holdfast.engines.document.stores.kubernetes.api import ApiServer
from holdfast.lab.servers import eventually
from holdfast.lab.servers.mysql import MySqlServer
from holdfast.model import ADMITTED, Claim, Signal
from tests.support.document_clients import LOCK

pytestmark = pytest.mark.live

LONG_S = 3600.0


@pytest.fixture(autouse=True)
def no_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    """However slow the machine is, nothing is sent because time has passed."""
    for module, names in {
        advisory_waits: ("SLICE_S", "IDLE_S", "FRESH_S"),
        observed_queues: ("WAITING_S", "HELD_S", "FOLLOWED_S"),
        timing: ("REFRESH_S",),
        unused_queues: ("REST_S",),
    }.items():
        for name in names:
            monkeypatch.setattr(module, name, LONG_S)
    monkeypatch.setattr("holdfast.engines.document.client.GAP_SHARE", 0.0)
    monkeypatch.setattr("holdfast.engines.document.sweeper.SWEEP_S", LONG_S)


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The first words of each statement, or the method of each request."""
    found: list[str] = []
    request = ApiServer.request
    monkeypatch.setattr(ApiServer, "request", lambda api, *args: found.append(args[0]) or request(api, *args))
    with contextlib.suppress(ImportError):
        from holdfast.engines.document.stores.mysql import connection

        send = connection.MySqlConnection.send

        def counted(one: Any, statement: str, *args: Any) -> Any:
            found.append("LOCKS" if "_LOCK(" in statement.partition(";")[0] else statement.split()[0])
            return send(one, statement, *args)

        monkeypatch.setattr(connection.MySqlConnection, "send", counted)
        monkeypatch.setattr(connection, "IDLE_S", LONG_S)
    return found


class Contender:
    """A client with one claim at a time."""

    def __init__(self, url: str) -> None:
        self._engine = engine_for(url)
        self.link = self._engine.blocking_link()
        self._signals: queue.SimpleQueue[Signal] = queue.SimpleQueue()
        self._claims = 0
        self.link.listen(self._signals.put, lambda: None)

    @property
    def _id(self) -> str:
        return f"{self.link.inbox}.{self._claims}"

    def enter(self) -> None:
        self._claims += 1
        self.link.call(self._engine.enter(LOCK, Claim(self._id, 1, LONG_S, self.link.inbox), False), 60.0)

    def wait(self) -> None:
        while self._signals.get(timeout=60) != Signal(ADMITTED, self._id):
            pass

    def hear_of(self, other: Contender) -> None:
        """Wait until the backend has pushed the claim of ``other``."""
        link: Any = self.link
        key = key_of("queue", "", LOCK.address)
        eventually(lambda: other._id in link.operations.client._queues.state(key).queue.claims)

    def leave(self) -> None:
        assert self.link.call(self._engine.leave(LOCK, self._id, False), 60.0)


@contextlib.contextmanager
def contenders(url: str, size: int) -> Iterator[list[Contender]]:
    with contextlib.ExitStack() as stack:
        found = [Contender(url) for _ in range(size)]
        for one in found:
            stack.callback(one.link.close)
        yield found


@pytest.mark.parametrize(("backend", "write"), [("mysql", "UPDATE"), ("kubernetes", "PUT")])
def test_a_free_lock_takes_two_writes(
    request: pytest.FixtureRequest, sent: list[str], backend: str, write: str
) -> None:
    with contenders(request.getfixturevalue(f"{backend}_url"), 1) as (one,):
        for _ in range(2):
            sent.clear()
            one.enter()
            one.leave()
        assert sent == [write, write]


class MySqlQueue:
    """Four clients. The first has waited and now holds the lock, and the others block behind it."""

    def __init__(self, cursor: Any, team: list[Contender]) -> None:
        self.cursor = cursor
        self.team = team
        team[0].enter()
        for one in team[1:]:
            self.enter(one)
        self.enter(self.hand_over())

    def has_advisory_lock(self, one: Contender) -> bool:
        return bool(self.cursor.execute(f"SELECT 1 FROM DUAL WHERE IS_USED_LOCK('holdfast:{one._id}')"))

    def enter(self, one: Contender) -> None:
        one.enter()
        eventually(lambda: self.has_advisory_lock(one))

    def hand_over(self) -> Contender:
        """Pass the lock on, and return the previous holder."""
        previous = self.team.pop(0)
        self.team.append(previous)
        previous.leave()
        self.team[0].wait()
        eventually(lambda: self.holders_waits._is_idle)
        return previous

    @property
    def holders_waits(self) -> Any:
        link: Any = self.team[0].link
        return link._advisory_waits


@pytest.fixture
def mysql_queue(mysql_session: MySqlServer, mysql_url: str, sent: list[str]) -> Iterator[MySqlQueue]:
    import pymysql

    root = pymysql.connect(host="127.0.0.1", port=mysql_session.port, user="root")
    with root, root.cursor() as cursor, contenders(mysql_url, 4) as team:
        yield MySqlQueue(cursor, team)


def test_a_hand_over_on_mysql_takes_two_round_trips_and_wakes_one_waiter(
    mysql_queue: MySqlQueue, sent: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    # As after a long wait, each use of the pool would begin with a check of its connection.
    monkeypatch.setattr("holdfast.engines.document.stores.mysql.connection.IDLE_S", 0.0)
    for _ in range(8):
        sent.clear()
        previous = mysql_queue.hand_over()
        assert sent == ["SELECT", "UPDATE"]
        sent.clear()
        mysql_queue.enter(previous)
        assert sent in (["UPDATE", "LOCKS"], ["SELECT", "UPDATE", "LOCKS"])  # it reads if it is slow to come back


def test_a_conflict_costs_a_release_on_mysql_one_round_trip_and_wakes_nobody(
    mysql_queue: MySqlQueue, sent: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    locks = mysql_queue.holders_waits._locks
    holder = mysql_queue.team[0]
    write = locks.write_and_release
    is_held: list[bool] = []
    locks.write_and_release = lambda *args: is_held.append(mysql_queue.has_advisory_lock(holder)) or write(*args)
    monkeypatch.setattr(DocumentClient, "_is_outdated", lambda *args: False)  # its copy lacks the last enter
    sent.clear()
    mysql_queue.hand_over()
    assert sent == ["UPDATE", "UPDATE"]
    assert is_held == [True, True]


def test_a_hand_over_on_mysql_after_a_long_hold_does_not_rely_on_the_idle_connection(
    mysql_queue: MySqlQueue, sent: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(advisory_waits, "FRESH_S", 0.0)
    sent.clear()
    mysql_queue.hand_over()
    assert sent == ["SELECT", "UPDATE", "LOCKS"]


@pytest.mark.parametrize("is_executed", [False, True])
def test_a_release_on_mysql_survives_the_end_of_its_connection(mysql_queue: MySqlQueue, is_executed: bool) -> None:
    locks = mysql_queue.holders_waits._locks
    write = locks.write_and_release

    def write_without_reply(*args: Any) -> Any:
        if is_executed:
            write(*args)
        locks._connection._connection._sock.shutdown(socket.SHUT_RDWR)
        return write(*args)

    locks.write_and_release = write_without_reply
    mysql_queue.hand_over()
    assert locks._connection.closed


def test_a_hand_over_on_mysql_works_where_a_request_may_have_only_one_statement(
    request: pytest.FixtureRequest, sent: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pymysql.constants.CLIENT.MULTI_STATEMENTS", 0)
    mysql_queue = request.getfixturevalue("mysql_queue")
    sent.clear()
    mysql_queue.hand_over()
    assert sent == ["SELECT", "UPDATE", "LOCKS", "SELECT"]


def test_a_hand_over_on_kubernetes_takes_two_writes(kubernetes_url: str, sent: list[str]) -> None:
    with contenders(kubernetes_url, 4) as team:
        for one in team:
            one.enter()
        for number in range(4):
            one, following = team[number], team[(number + 1) % 4]
            if number == 1:
                sent.clear()
            one.leave()
            one.enter()
            following.wait()
            following.hear_of(one)
        assert sent == ["PUT"] * 2 * 3


def test_the_later_pages_of_a_listing_on_kubernetes_take_no_request(
    kubernetes_url: str, sent: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.engines.document.stores.kubernetes.store.LISTING_S", LONG_S)
    with contextlib.closing(KubernetesStore(kubernetes_url)) as store:
        for key in ("page.a", "page.b"):
            store.write(key, "{}", None, 60)
        assert store.list("page.", "", 60) == ["page.a", "page.b"]
        sent.clear()
        assert store.list("page.", "page.a", 60) == ["page.b"]
        assert sent == []


def test_a_watch_that_has_rested_reports_only_the_last_change_of_each_lease(kubernetes_url: str) -> None:
    reports: queue.SimpleQueue[tuple[str, str]] = queue.SimpleQueue()

    def report(key: str, found: Any) -> None:
        for one in "ab" if found.text == "rest" else "":
            watch.rest(one, LONG_S)
        reports.put((key, found.text))

    with contextlib.closing(KubernetesStore(kubernetes_url)) as store, contextlib.closing(store.watch(report)) as watch:
        versions = {key: store.write(key, "first", None, 60) for key in "ab"}
        for key in "ab":
            watch.follow(key)
        while reports.get(timeout=60) != ("b", "first"):
            pass
        versions["a"] = store.write("a", "rest", versions["a"], 60)
        while reports.get(timeout=60) != ("a", "rest"):
            pass
        for number in range(10):
            for key in "ab":
                versions[key] = store.write(key, str(number), versions[key], 60)
        peeked: Any = watch
        eventually(lambda: len(socket.socket.recv(peeked._connection._socket, 1 << 20, socket.MSG_PEEK)) > 8000)
        watch.follow("a")
        seen = [reports.get(timeout=60)]
        while seen[-1] != ("b", "9"):
            seen.append(reports.get(timeout=60))
        assert ("a", "9") in seen
        assert ("a", "0") not in seen
        assert ("b", "0") not in seen
