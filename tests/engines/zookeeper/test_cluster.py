"""Whose word counts: a majority of the URL's ensemble, and no ensemble that has just forgotten its holders."""

import shutil
import socket
import struct
import zlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import Unavailable
from holdfast.engines import engine_for
from holdfast.lab.servers import eventually, free_port
from holdfast.lab.servers.zookeeper import ZooKeeperEnsemble, ZooKeeperServer
from holdfast.model import Claim, Turnstile
from tests.support.client_control import renew_now
from tests.support.observer import Observer
from tests.support.redis_live import renewed
from tests.support.zookeeper_live import LONG, Waiter, is_in_doubt, session_of

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]


@pytest.mark.slow
def test_a_leader_without_followers_renews_no_lease(zookeeper_ensemble: ZooKeeperEnsemble) -> None:
    """It answers reads and `sync` alone, until its syncLimit has passed."""
    leader, followers = zookeeper_ensemble.leader(), list(zookeeper_ensemble.followers())
    engine = engine_for(leader.url)
    link = engine.blocking_link()
    item = Turnstile("lock", "x", 1), Claim("mine", 1, 15.0, link.inbox, "me", b"")
    link.call(engine.enter(*item, nowait=True), 30)
    for follower in followers:
        follower.pause()
    with pytest.raises(Unavailable):
        link.call(next(iter(engine.renew([item]))), 1)
    link.close()


@pytest.mark.slow
@pytest.mark.parametrize("api_name", ["sync"])
def test_new_clients_pass_over_a_server_that_runs_alone(
    zookeeper_ensemble: ZooKeeperEnsemble, zookeeper_session: ZooKeeperServer, connect: Connect
) -> None:
    lease = connect(f"{zookeeper_ensemble.url}?{LONG}", patience_s=30.0).lock("x").acquire()
    with pytest.raises(Unavailable):
        connect(f"{zookeeper_session.url},127.0.0.1:{free_port()},127.0.0.1:{free_port()}", patience_s=2.0).ping()
    url = f"{zookeeper_session.url},127.0.0.1:{free_port()},{zookeeper_ensemble.leader().address}"
    for client in (connect(url, patience_s=30.0) for _ in range(8)):  # each begins at a random host
        assert client.lock("x").try_acquire() is None
        assert not is_in_doubt(client)
    lease.release()


@pytest.mark.parametrize("api_name", ["sync"])
def test_a_single_server_is_used_if_all_hosts_of_the_url_are_its_names(
    zookeeper_session: ZooKeeperServer, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    def resolve(host: str, port: int, *_: object, **__: object) -> list[Any]:
        if host == "gone":
            raise socket.gaierror(socket.EAI_NONAME, "unknown host")
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("127.0.0.1", port))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    port = zookeeper_session.port
    connect(f"zookeeper://zk1:{port},zk2:{port},zk3:{port}", patience_s=20.0).lock("x").acquire().release()
    with pytest.raises(Unavailable):
        connect(f"zookeeper://zk1:{port},zk2:{port},gone:{port}", patience_s=1.0).ping()


@pytest.mark.slow
@pytest.mark.parametrize("api_name", ["aio"])
def test_a_new_client_waits_for_an_ensemble_that_has_no_leader(
    zookeeper_ensemble: ZooKeeperEnsemble, connect: Connect
) -> None:
    for server in zookeeper_ensemble.servers[1:]:
        server.kill()
    eventually(lambda: not zookeeper_ensemble.servers[0].answers())
    client = connect(zookeeper_ensemble.url, patience_s=1.0)
    with pytest.raises(Unavailable):
        client.ping()
    eventually(lambda: client.session.engine.continuity.is_reached)


# -- a full counter


def fill_counter(server: ZooKeeperServer, queue: str) -> None:
    """Create a queue that is never empty, and whose counter is three short of full."""
    client = server.client()
    client.create(f"{queue}/1x!0!stays", makepath=True)
    client.stop()
    client.close()
    server.kill()
    # Each record of the log has a checksum and a size. That of a creation ends with the parent's counter.
    (log,) = (server.folder / "version-2").glob("log.*")
    data = bytearray(log.read_bytes())
    start, size, place = 28, -13, data.index(b"1x!0!stays")
    while start + size < place:
        start += size + 13
        (size,) = struct.unpack_from(">i", data, start - 4)
    struct.pack_into(">i", data, start + size - 4, 2**31 - 4)
    struct.pack_into(">q", data, start - 12, zlib.adler32(data[start : start + size]))
    log.write_bytes(data)
    server.start()


@pytest.mark.slow
def test_claims_keep_their_order_when_the_counter_is_full(tmp_path: Path) -> None:
    with ZooKeeperServer(tmp_path, "", "-Dzookeeper.digest.enabled=false") as server:
        queue, url, tokens, inside = "/holdfast/n:/t/lock:x", f"{server.url}?{LONG}", list[int](), list[int]()
        fill_counter(server, queue)

        def work(_: int) -> None:
            with holdfast.connect(url, patience_s=60.0) as client:
                for _ in range(25):
                    with client.lock("x") as lease:
                        inside.append(lease.token)
                        tokens.append(lease.token)
                        client.ping()
                        assert inside == [lease.token]
                        inside.clear()

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, range(4)))
        assert (len(tokens), tokens) == (100, sorted(set(tokens)))
        bare = server.client()
        with holdfast.connect(url) as client, client.lock("x"):
            assert max(bare.get_children(queue), key=len)[-10:] > str(2**31)
            bare.delete(f"{queue}/1x!0!stays")
        assert bare.exists(queue) is None  # and its counter with it
        bare.stop()
        bare.close()


# -- ensembles that forget


@pytest.fixture(params=["one", pytest.param("three", marks=pytest.mark.slow)])
def servers(request: pytest.FixtureRequest) -> Any:
    """One server's zxids fall at a restore. An ensemble begins a new epoch, so that they rise."""
    return request.getfixturevalue("zookeeper_server" if request.param == "one" else "zookeeper_ensemble")


def each_of(servers: Any) -> list[ZooKeeperServer]:
    return getattr(servers, "servers", [servers])


def back_up(servers: Any) -> None:
    for server in each_of(servers):
        server.pause()
    for server in each_of(servers):
        shutil.copytree(server.folder / "version-2", server.folder / "backup")
        server.resume()


def restore(servers: Any) -> None:
    """Start with the backup, or without data if there is none."""
    for server in each_of(servers):
        server.kill()
    for server in each_of(servers):
        server.forget()
        if (server.folder / "backup").exists():
            (server.folder / "backup").rename(server.folder / "version-2")
    servers.start()


def lists_ephemerals(servers: Any) -> bool:
    return b"version: 3.5." not in each_of(servers)[0].command("srvr")


@pytest.mark.parametrize("api_name", ["sync"])
@pytest.mark.slow
@pytest.mark.parametrize("backup", ["none", "before the session", "during the session"])
def test_after_zookeeper_forgot_a_holder_nobody_is_admitted_until_its_lease_has_run_out(
    backup: str, servers: Any, connect: Connect, observer: Look
) -> None:
    url = f"{servers.url}?{LONG}"
    holder, other = connect(url, patience_s=60.0), connect(url, patience_s=60.0)
    holder.ping()
    if backup == "during the session":
        other.ping()
    if backup != "none":
        back_up(servers)
    lease = holder.lock("x").acquire()
    waiter = Waiter(observer(url), other)
    restore(servers)
    if lists_ephemerals(servers) or len(each_of(servers)) == 1 or backup != "during the session":
        assert other.lock("y").try_acquire() is None
        assert (waiter.lease, is_in_doubt(other)) == (None, True)
    eventually(lambda: renew_now(holder) and lease.state == "LOST")
    other.session.engine.continuity.recovery_s = 0.0  # spares the test the wait
    other.session.resync()
    waiter.entered().release()


@pytest.mark.parametrize("api_name", ["aio"])
def test_a_released_claim_that_a_restore_brings_back_goes_and_a_held_one_stays(
    servers: Any, connect: Connect, observer: Look
) -> None:
    client = connect(f"{servers.url}?{LONG}", patience_s=60.0)
    kept, released = (client.lock(name).acquire() for name in ("kept", "x"))
    back_up(servers)
    released.release()
    restore(servers)
    renewed(kept, client)
    look = observer(servers.url)
    assert look.holders("kept") == [kept.token]
    assert look.holders("x") == ([] if lists_ephemerals(servers) else [released.token])


@pytest.mark.parametrize("api_name", ["sync"])
@pytest.mark.parametrize("writes", [0, 1])
def test_a_restore_is_noticed_even_if_it_has_lost_only_one_write(
    writes: int, zookeeper_server: ZooKeeperServer, connect: Connect
) -> None:
    """The client's first request is logged too, so it gets the zxid of the lost write."""
    client = connect(f"{zookeeper_server.url}?{LONG}", patience_s=60.0)
    client.ping()
    back_up(zookeeper_server)
    for _ in range(writes):
        session_of(client).client.create("/lost")
    restore(zookeeper_server)
    client.ping()
    assert is_in_doubt(client) == bool(writes)


@pytest.mark.parametrize("api_name", ["sync"])
def test_only_what_a_majority_has_answered_shows_that_a_session_lives(zookeeper_url: str, connect: Connect) -> None:
    """A member that is cut off answers reads while the session expires. That must not look like an early end."""
    client = connect(f"{zookeeper_url}?{LONG}", patience_s=60.0)
    client.ping()
    session = session_of(client)
    opened_at = session._confirmed_at
    client.lock("x").holders()
    assert session._confirmed_at == opened_at
    client.lock("x").acquire().release()
    assert session._confirmed_at > opened_at


@pytest.mark.slow
@pytest.mark.parametrize("api_name", ["sync"])
def test_restarts_with_data_and_elections_hold_nobody_back(servers: Any, connect: Connect, observer: Look) -> None:
    url = f"{servers.url}?{LONG}"
    client, other = (connect(url, patience_s=60.0) for _ in range(2))
    lease = client.lock("x").acquire()
    waiter = Waiter(observer(url), other)
    for server in each_of(servers):
        server.restart()
        renewed(lease, client)
        client.lock("y").acquire(timeout_s=60).release()
    lease.release()
    waiter.entered().release()
    assert [is_in_doubt(client), is_in_doubt(other)] == [False, False]
