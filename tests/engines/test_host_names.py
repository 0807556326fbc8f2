"""etcd, ZooKeeper and the document stores under a host name, while the name server or the network fails."""

import contextlib
import json
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import holdfast
from holdfast import Unavailable
from holdfast.engines import engine_for
from holdfast.engines.common.facts import read_facts
from holdfast.lab.proxy import TcpProxy, existing
from tests.support.name_server import NameServer, silent_address

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]

DIALING = ("etcd", "zookeeper", "kubernetes", "consul", "dynamodb", "minio")
ALL = (*DIALING, "mongodb")


def on(*engines: str) -> pytest.MarkDecorator:
    """Each engine connects by code of its own, so these ids keep the cases from counting as repetitions."""
    return pytest.mark.parametrize("named", engines, indirect=True, ids="on_{}".format)


def on_clients(*engines: str) -> pytest.MarkDecorator:
    """The same for both APIs. The document stores share their link for asyncio, so Consul stands for them."""
    cases = [(engine, "sync") for engine in engines]
    cases += [(engine, "aio") for engine in engines if engine in ("etcd", "zookeeper", "consul", "postgres", "redis")]
    return pytest.mark.parametrize(("named", "api_name"), cases, indirect=["named"], ids="on_{}".format)


class Named(NamedTuple):
    """A server behind a proxy, whose name in ``url`` is localhost."""

    url: str
    dns: NameServer
    proxy: TcpProxy


@pytest.fixture
def named(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Named]:
    server = request.getfixturevalue(f"{request.param}_session")
    url = request.getfixturevalue(f"{request.param}_url").replace("replicaSet=rs0", "directConnection=true")
    with contextlib.closing(TcpProxy(server.port)) as proxy, NameServer(monkeypatch) as dns:
        if request.param == "kubernetes":
            file = Path(url.partition("kubeconfig=")[2])
            config = json.loads(file.read_text())
            cluster = config["clusters"][0]["cluster"]
            cluster |= {"server": f"https://localhost:{proxy.port}", "tls-server-name": "kubernetes"}
            file.write_text(json.dumps(config))
        yield Named(url.replace(f"127.0.0.1:{server.port}", f"localhost:{proxy.port}"), dns, proxy)


@on_clients(*ALL)
def test_a_call_ends_while_the_name_server_hangs(named: Named, connect: Connect) -> None:
    named.dns.hang()
    with pytest.raises(Unavailable):
        connect(named.url, patience_s=0.3).ping()


@on(*ALL)
def test_the_doctor_ends_while_the_name_server_hangs(named: Named) -> None:
    named.dns.hang()
    with pytest.raises(Unavailable):
        read_facts(engine_for(named.url), timeout_s=0.1, measure_s=0.01)


@on_clients(*DIALING)
def test_a_client_reconnects_while_the_name_server_hangs(named: Named, connect: Connect) -> None:
    client = connect(named.url, patience_s=30.0)
    client.ping()
    named.dns.hang()
    named.proxy.cut()
    client.lock("x").acquire().release()


@pytest.mark.parametrize(
    "named",
    [pytest.param(engine, marks=pytest.mark.slow) for engine in ("zookeeper", "consul", "mysql", "postgres")]
    + ["etcd"],
    indirect=True,
    ids="on_{}".format,
)
def test_a_remembered_address_brings_no_grant_from_another_server(
    named: Named, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    known = request.getfixturevalue(f"{request.node.callspec.params['named']}_session")
    with type(known)(tmp_path) as stranger, holdfast.connect(named.url, patience_s=3.0) as client:
        direct = named.url.replace(f"localhost:{named.proxy.port}", f"127.0.0.1:{stranger.port}")
        # The stranger has a lock of the same name. A ZooKeeper would need the chroot for that.
        for url in [named.url] if "zookeeper" in request.node.name else [direct, named.url]:
            with holdfast.connect(url, patience_s=60.0) as first:
                first.lock("x").acquire().release()
        ping_until_it_works(client)
        named.dns.records["localhost"] = socket.gaierror(socket.EAI_AGAIN, "try again")
        named.proxy.target = "127.0.0.1", stranger.port
        named.proxy.cut()
        for _ in range(10):
            with pytest.raises(Unavailable) as refusal:
                client.lock("x").try_acquire()
            if "last known address" in str(refusal.value):
                break
        refusal.match("last known address")
        named.dns.records["localhost"] = ["127.0.0.1"]
        named.proxy.target = "127.0.0.1", known.port
        named.proxy.cut()
        ping_until_it_works(client)


@pytest.mark.slow
@on_clients("etcd", "zookeeper", "consul", "mysql", "postgres", "redis")
def test_the_first_look_up_may_use_the_callers_timeout(named: Named, connect: Connect) -> None:
    named.dns.hang()
    threading.Timer(7.0, named.dns.answer).start()
    connect(named.url).lock("x").acquire(timeout_s=60).release()


@on("mongodb")
def test_a_call_ends_while_its_driver_waits_for_the_name_server(named: Named) -> None:
    with contextlib.closing(engine_for(named.url + "&maxIdleTimeMS=1").store) as store:  # type: ignore[attr-defined]
        store.read("x", 30)
        named.dns.hang()
        threading.Event().wait(0.01)  # the pool's connection is now too old
        with pytest.raises(Unavailable, match="name server"):
            store.read("x", 0.5)


@on_clients(*DIALING)
def test_the_second_address_is_used_if_the_first_is_silent(named: Named, connect: Connect) -> None:
    with silent_address(named.proxy.port) as silent:
        named.dns.records["localhost"] = [silent, "127.0.0.1"]
        connect(named.url, patience_s=3600.0).ping()


def ping_until_it_works(client: Any, tries: int = 40) -> None:
    for _ in range(tries):
        with contextlib.suppress(Unavailable):
            client.ping()
            return
    client.ping()


@on_clients("etcd", "kubernetes", "consul")
def test_the_second_address_is_used_if_the_server_at_the_first_hangs(named: Named, connect: Connect) -> None:
    with silent_address(named.proxy.port, accepts=True) as hung:
        named.dns.records["localhost"] = [hung, "127.0.0.1"]
        ping_until_it_works(connect(named.url, patience_s=1.0))


@on_clients(*ALL)
def test_a_look_up_may_take_longer_than_an_attempt(named: Named, connect: Connect) -> None:
    # The first use of an empty store writes several times, which a busy disk cannot do within such short attempts.
    with holdfast.connect(named.url, patience_s=60.0) as first:
        first.ping()
    named.dns.forget()
    named.dns.delay_s = 0.6
    ping_until_it_works(connect(named.url, patience_s=0.5))
    assert "localhost" in named.dns.asked


@on("mongodb")
def test_a_retry_gets_the_connection_that_was_opened_for_it(named: Named) -> None:
    """If a ping in the background borrowed it each time, each retry would need a look-up of its own."""
    named.dns.delay_s = 1.0
    named.proxy.slow(0.03)
    with contextlib.closing(engine_for(named.url).store) as store:  # type: ignore[attr-defined]
        for _ in range(20):
            with contextlib.suppress(Unavailable):
                assert store.rough_time(0.5) is not None
                return
            threading.Event().wait(0.01)  # the background comes first
    pytest.fail("no retry has found an open connection")


@on("etcd", "kubernetes", "consul", "minio")
def test_a_pool_that_died_in_silence_costs_one_attempt(named: Named) -> None:
    engine = engine_for(named.url)
    with contextlib.closing(engine.blocking_link()) as link:
        link.call(engine.ping(), 30)
        named.proxy.slow(0.05)
        with ThreadPoolExecutor(8) as threads:  # boto3 has a pool for each timeout
            for timeout_s in (2, 16) * 4:
                threads.submit(link.call, engine.ping(), timeout_s + 1)
        named.proxy.heal()
        named.proxy.silence(existing)
        with pytest.raises(Unavailable):
            link.call(engine.ping(), 0.2)
        link.call(engine.ping(), 17)


@on_clients("etcd", "zookeeper")
def test_a_connection_that_died_in_silence_costs_no_error(named: Named, connect: Connect) -> None:
    client = connect(named.url)
    client.ping()
    named.proxy.silence(existing)
    client.lock("x").acquire(timeout_s=30).release()
