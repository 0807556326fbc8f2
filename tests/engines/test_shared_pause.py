"""After etcd, ZooKeeper or a document store has lost its data, all clients share one pause, which can be ended."""

import os
import shutil
import time
import warnings
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest

import holdfast
from holdfast._runtime.threads import drive
from holdfast.core import recovery

pytestmark = [pytest.mark.live, pytest.mark.slow]


class Deployment(NamedTuple):
    connect: Callable[..., Any]
    lose_data: Callable[[], None]
    url: str


def on_etcd(request: pytest.FixtureRequest) -> tuple[str, Callable[[], None]]:
    server = request.getfixturevalue("etcd_server")

    def lose_data() -> None:
        server.kill()
        shutil.rmtree(server.folder / "data")
        server.options = ("--initial-cluster-token", "new")
        server.start()

    return server.url, lose_data


def on_zookeeper(request: pytest.FixtureRequest) -> tuple[str, Callable[[], None]]:
    server = request.getfixturevalue("zookeeper_server")

    def lose_data() -> None:
        server.kill()
        server.forget()
        server.start()

    return server.url, lose_data


def on_mysql(request: pytest.FixtureRequest) -> tuple[str, Callable[[], None]]:
    pymysql = pytest.importorskip("pymysql")
    server = request.getfixturevalue("mysql_session")
    url = server.new_url()

    def lose_data() -> None:
        with pymysql.connect(host="127.0.0.1", port=server.port, user="root", database=server.database) as root:
            root.query(f"DROP TABLE {url.partition('table=')[2]}")

    return url, lose_data


def on_mongodb(request: pytest.FixtureRequest) -> tuple[str, Callable[[], None]]:
    pymongo = pytest.importorskip("pymongo")
    server = request.getfixturevalue("mongodb_session")
    url = server.new_url()

    def lose_data() -> None:
        with pymongo.MongoClient(server.url, w="majority") as client:
            client.test.drop_collection(url.partition("collection=")[2])

    return url, lose_data


@pytest.fixture
def deployment(request: pytest.FixtureRequest) -> Iterator[Deployment]:
    url, lose_data = request.param(request)
    clients: list[Any] = []

    def connect(*, takes_lock: bool = True) -> Any:
        """Return a client that has used the server, and is idle."""
        clients.append(client := holdfast.connect(url, patience_s=60))
        if takes_lock:
            client.lock(f"used-{len(clients)}").acquire().release()
        else:
            client.ping()
        return client

    yield Deployment(connect, lose_data, url)
    for client in clients:
        client.close()


def is_let_in(client: Any, name: str) -> bool:
    lease = client.lock(name, ttl_s=3).try_acquire()
    if lease is not None:
        lease.release()
    return lease is not None


# MongoDB's time is rough, so a client trusts the age of a mark only 25 s later.
@pytest.mark.parametrize("deployment", [on_etcd, on_zookeeper, on_mysql], indirect=True)
def test_an_idle_client_and_its_forked_child_do_not_wait_anew(deployment: Deployment) -> None:
    first, idle = deployment.connect(), deployment.connect()
    time.sleep(2)  # etcd rounds ages to seconds, and a mark that may be older than the last call is ignored
    deployment.lose_data()
    first.lock("x", ttl_s=5).acquire(timeout_s=60).release()
    assert first.session.engine.continuity.noticed_at > 0

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # about the threads of the parent
        child = os.fork()
    if not child:
        try:
            os._exit(0 if is_let_in(idle, "child") else 1)
        finally:
            os._exit(2)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert is_let_in(idle, "parent")
    assert idle.session.engine.continuity.noticed_at > 0


@pytest.mark.parametrize("deployment", [on_etcd], indirect=True)
@pytest.mark.parametrize("is_first", [True, False])
def test_a_forked_child_notices_a_loss_that_its_parent_would_have(deployment: Deployment, is_first: bool) -> None:
    parent, busy = deployment.connect(), deployment.connect()
    deployment.lose_data()
    if not is_first:  # each refused try raises the revision, and at last beyond the parent's
        assert not any(is_let_in(busy, f"try {number}") for number in range(10))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # about the threads of the parent
        child = os.fork()
    if not child:
        try:
            os._exit(1 if is_let_in(parent, "child") else 0)
        finally:
            os._exit(2)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


@pytest.mark.parametrize("deployment", [on_etcd, on_zookeeper, on_mysql, on_mongodb], indirect=True)
def test_an_operator_sees_the_pause_and_ends_it_for_all(deployment: Deployment) -> None:
    first, idle = deployment.connect(), deployment.connect()
    for client in (first, idle):
        client.session.engine.continuity.recovery_s = 3600.0
    deployment.lose_data()
    with pytest.raises(holdfast.AcquireTimeout):
        first.lock("x").acquire(timeout_s=3)

    operator = deployment.connect(takes_lock=False)
    operator.session.engine.continuity.recovery_s = 3600.0
    assert drive(recovery.current_delay(operator.session)) is not None
    drive(recovery.end_delay(operator.session))
    assert drive(recovery.current_delay(operator.session)) is None
    for name, client in (("first", first), ("idle", idle)):
        client.lock(name).acquire(timeout_s=60).release()
        assert client.session.engine.continuity.noticed_at > 0
        assert client.session.engine.continuity.recovery_delay() is None


def is_newcomer_let_in(url: str) -> bool:
    with holdfast.connect(url, patience_s=60) as newcomer:
        lease = newcomer.lock("new").try_acquire()
        if lease is not None:
            lease.release()
        return lease is not None


@pytest.mark.parametrize("deployment", [on_etcd, on_zookeeper], indirect=True)
def test_a_new_client_keeps_a_recorded_pause_until_it_is_ended(deployment: Deployment) -> None:
    busy = deployment.connect()
    deployment.lose_data()
    assert busy.lock("x").try_acquire() is None
    assert not is_newcomer_let_in(deployment.url)
    time.sleep(2)  # etcd rounds ages to seconds, and an end that may be older than the loss is ignored
    drive(recovery.end_delay(busy.session))
    assert is_newcomer_let_in(deployment.url)


@pytest.mark.parametrize("deployment", [on_mysql, on_mongodb], indirect=True)
def test_a_client_that_outlives_a_dropped_table_stops_no_new_one(deployment: Deployment) -> None:
    left_over = deployment.connect()
    deployment.lose_data()
    assert left_over.lock("x").try_acquire() is None
    assert is_newcomer_let_in(deployment.url)
