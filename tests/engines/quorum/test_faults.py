"""Nodes of a quorum that die, pause, lose their data or are full, and networks that break."""

import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from holdfast import AcquireTimeout, OutcomeUnknown, Unavailable
from holdfast.lab.proxy import TcpProxy, listening
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import SYNCED, QuorumServers, url_of
from holdfast.lab.servers.redis import RedisServer
from tests.support.client_control import renew_now, set_patience
from tests.support.observer import Observer
from tests.support.redis_live import renewed

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]


def quorum_in(folder: Path, *arguments: str) -> QuorumServers:
    folder.mkdir()
    return QuorumServers(folder, *arguments)


@pytest.fixture
def quorum(tmp_path: Path) -> Iterator[QuorumServers]:
    """Five that sync each write."""
    with quorum_in(tmp_path / "quorum", *SYNCED) as servers:
        yield servers


@pytest.fixture
def forgetful(tmp_path: Path) -> Iterator[QuorumServers]:
    """Five that keep nothing over a restart."""
    with quorum_in(tmp_path / "quorum", "--appendonly", "no") as servers:
        yield servers


@pytest.fixture
def proxies(quorum: QuorumServers) -> Iterator[list[TcpProxy]]:
    """A network between clients and each node."""
    proxies = [TcpProxy(server.port) for server in quorum.servers]
    yield proxies
    for proxy in proxies:
        proxy.close()


def through(proxies: list[TcpProxy]) -> str:
    return url_of([proxy.port for proxy in proxies])


def claims_on(server: RedisServer) -> bool:
    """Whether somebody holds something on this node."""
    return b":h\r\n" in server.command("KEYS", "holdfast:quorum:*:h")


def has(server: RedisServer, cell: str, value: bytes) -> bool:
    """Whether this node has that as the cell's value."""
    return value in server.command("HGET", f"holdfast:quorum::cell%3A{cell}:cell", "value")


def each(client: Any, name: str = "x") -> int:
    """Take it and give it back."""
    lease = client.lock(name).acquire(timeout_s=60)
    lease.release()
    return int(lease.token)


# -- nodes that are gone


@pytest.mark.quick_on("aio")
def test_a_minority_of_dead_nodes_stops_nobody(quorum: QuorumServers, connect: Connect) -> None:
    client = connect(quorum.url)
    lease = client.lock("kept", ttl_s=60.0).acquire()
    tokens = [each(client)]
    opened = client.cell("ledger").open(lease)
    for server in quorum.servers[:2]:
        server.kill()
    tokens += [each(client) for _ in range(3)]
    opened.put(b"with two dead")
    tokens.append(each(connect(quorum.url)))  # who comes now finds the three
    assert tokens == sorted(set(tokens))
    assert client.cell("ledger").read().value == b"with two dead"
    lease.ensure_held()
    lease.release()


@pytest.mark.quick_on("aio")
def test_calls_fail_without_a_majority_and_succeed_once_it_is_back(quorum: QuorumServers, connect: Connect) -> None:
    client = connect(quorum.url)
    lease = client.lock("kept", ttl_s=60.0).acquire()
    client.cell("ledger").open(lease).put(b"before")
    set_patience(client, 1.0)
    for server in quorum.servers[:3]:
        server.kill()
    with pytest.raises(Unavailable, match="majority"):
        client.lock("x").acquire(timeout_s=5)
    with pytest.raises(Unavailable, match="majority"):
        client.cell("ledger").read()
    set_patience(client, 20.0)
    for server in quorum.servers[:3]:
        server.start()
    assert each(client) > 0
    assert client.cell("ledger").read().value == b"before"
    assert not client.lock("kept").try_acquire()  # they have not forgotten it
    client.cell("ledger").open(lease).put(b"after")
    lease.release()


def test_a_lease_goes_on_over_a_restart_of_nodes_that_sync(quorum: QuorumServers, connect: Connect) -> None:
    client = connect(quorum.url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    for server in quorum.servers:  # one after another, all of them
        server.restart()
    renewed(lease, client)
    assert lease.state == "HELD"
    lease.release()


# -- nodes that lost their memory


@pytest.mark.quick_on("aio")
def test_a_majority_that_restarted_empty_inside_a_lease_lets_nobody_in_before_its_end(
    forgetful: QuorumServers, connect: Connect
) -> None:
    holder, other = connect(forgetful.url), connect(forgetful.url, patience_s=30.0)
    lease = holder.lock("x", ttl_s=4.0, renew=False).acquire()
    for server in forgetful.servers[:2]:
        server.restart()
    eventually(lambda: not other.lock("x", ttl_s=4.0).try_acquire() or lease.remaining_s <= 0)  # the other three know
    forgetful.servers[2].restart()  # now three of five have forgotten it
    second = other.lock("x", ttl_s=4.0).acquire(timeout_s=60)  # longer leases would have nodes sit out for longer
    assert lease.remaining_s <= 0
    assert second.token > lease.token
    second.release()


@pytest.mark.parametrize("restarted", [2, 5])
def test_after_all_nodes_were_emptied_a_client_waits_if_it_knew_them_or_has_recovery_s(
    forgetful: QuorumServers, connect: Connect, restarted: int
) -> None:
    client = connect(forgetful.url, patience_s=30.0)
    client.lock("x", ttl_s=0.05, renew=False).try_acquire()
    for server in forgetful.servers[:restarted]:
        server.restart()
    connect(forgetful.url, patience_s=30.0).lock("other", ttl_s=5).acquire(timeout_s=60).release()  # it readmits them
    if restarted == 2:
        client.lock("x", ttl_s=600).acquire(timeout_s=60).release()
        return
    for one in (client, connect(f"{forgetful.url}?recovery_s=600", patience_s=30.0)):
        with pytest.raises(AcquireTimeout):
            one.lock("x", ttl_s=600).acquire(timeout_s=1)


@pytest.mark.slow
def test_restarts_of_nodes_that_sync_pause_only_clients_that_have_recovery_s(
    quorum: QuorumServers, connect: Connect
) -> None:
    client = connect(quorum.url, patience_s=30.0)
    nodes = client.lock("x").acquire().release() or client.session.runtime.link._nodes.all

    def is_served_by(number: int) -> bool:
        client.lock("x", ttl_s=600).acquire(timeout_s=30).release()
        run_id = nodes[number].identity and nodes[number].identity.run_id
        return bool(run_id) and run_id in quorum.servers[number].command("INFO", "server")

    for number, server in enumerate(quorum.servers):
        eventually(partial(is_served_by, number))
        server.restart()
        eventually(partial(is_served_by, number))
    for server in quorum.servers:
        server.kill()
    for server in quorum.servers:
        server.start()
    client.lock("x", ttl_s=600).acquire(timeout_s=30).release()
    assert client.session.engine.continuity.noticed_at < 0
    with pytest.raises(AcquireTimeout):
        connect(f"{quorum.url}?recovery_s=600", patience_s=30.0).lock("x", ttl_s=600).acquire(timeout_s=3)


@pytest.mark.slow
def test_a_node_that_lost_its_memory_counts_again_after_the_longest_lease(
    forgetful: QuorumServers, connect: Connect
) -> None:
    client = connect(forgetful.url, patience_s=20.0)
    tokens = []
    for _ in range(3):
        lease = client.lock("a", ttl_s=9.0).acquire()  # the longest that there ever was
        tokens.append(lease.token)
        lease.release()
    for server in forgetful.servers[:2]:
        server.restart()
    client.lock("a", ttl_s=8.0).acquire().release()  # three of five will do
    forgetful.servers[4].pause()
    set_patience(client, 1.5)
    # and two will not
    with pytest.raises(Unavailable, match="excluded from the quorum until all earlier leases have expired"):
        client.lock("a", ttl_s=8.0).acquire(timeout_s=3)
    set_patience(client, 20.0)
    forgetful.servers[4].resume()  # without it, nobody knows the highest token for sure

    def all_count() -> bool:
        client.lock("b", ttl_s=8.0).acquire(timeout_s=30).release()
        return all(b"run" in server.command("HKEYS", "holdfast:quorum:node") for server in forgetful.servers)

    eventually(all_count)
    for server in forgetful.servers[3:]:
        server.kill()
    lease = client.lock("a", ttl_s=8.0).acquire(timeout_s=60)
    assert [*tokens, lease.token] == sorted({*tokens, lease.token})
    lease.release()


# -- nodes that do not answer


def test_a_paused_node_slows_nobody_down_and_keeps_nothing(quorum: QuorumServers, connect: Connect) -> None:
    """Two hundred calls that wait for it would not end in time."""
    client = connect(quorum.url)
    each(client)
    quorum.servers[0].pause()
    tokens = [each(client) for _ in range(200)]
    assert tokens == sorted(set(tokens))
    quorum.servers[0].resume()
    eventually(lambda: not claims_on(quorum.servers[0]))
    assert each(client) > tokens[-1]


@pytest.mark.quick_on("aio")
def test_a_holder_and_a_waiter_outlive_a_silent_minority(
    quorum: QuorumServers, proxies: list[TcpProxy], connect: Connect, observer: Look
) -> None:
    look = observer(quorum.url)
    client = connect(through(proxies))
    lease = client.lock("x", ttl_s=60.0).acquire()
    # A renewal adds the claim on a node that was slow at first.
    eventually(lambda: renew_now(client) and all(map(claims_on, quorum.servers)))
    waiter = Waiting(connect(through(proxies)))
    eventually(lambda: look.waiters("x") == 1)
    for proxy in proxies[:2]:
        proxy.silence()
    renewed(lease, client)
    lease.ensure_held()
    lease.release()
    assert waiter.entered().token > lease.token


def test_a_silent_majority_ends_a_lease_at_its_time(proxies: list[TcpProxy], connect: Connect) -> None:
    client = connect(through(proxies))
    lease = client.lock("x", ttl_s=1.5).acquire()
    for proxy in proxies[:3]:
        proxy.silence()
    eventually(lambda: lease.state in ("UNSURE", "LOST"))
    assert lease.wait_lost(60)
    for proxy in proxies[:3]:
        proxy.heal()
    assert each(client) > lease.token


# -- requests and replies that are lost


@pytest.mark.quick_on("aio")
def test_an_enter_whose_replies_were_lost_is_neither_lost_nor_doubled(
    quorum: QuorumServers, proxies: list[TcpProxy], connect: Connect, observer: Look
) -> None:
    look = observer(quorum.url)
    client = connect(through(proxies))
    each(client)
    for proxy in proxies[:3]:
        proxy.swallow_reply_to(b"EVALSHA")
    lease = client.lock("x").acquire(timeout_s=60)
    assert look.holders("x") == [lease.token]
    lease.release()
    eventually(lambda: not any(map(claims_on, quorum.servers)))


def test_a_leave_whose_replies_were_lost_still_releases_the_lock(
    quorum: QuorumServers, proxies: list[TcpProxy], connect: Connect
) -> None:
    client = connect(through(proxies))
    lease = client.lock("x").acquire()
    for proxy in proxies[:3]:
        proxy.swallow_reply_to(b"EVALSHA")
    lease.release()
    eventually(lambda: not any(map(claims_on, quorum.servers)))


def test_a_put_whose_replies_were_lost_lands_once(proxies: list[TcpProxy], connect: Connect) -> None:
    client = connect(through(proxies))
    lease = client.lock("x").acquire()
    opened = client.cell("ledger").open(lease)
    opened.put(b"first")
    for proxy in proxies[:3]:
        proxy.swallow_reply_to(b"EVALSHA")
    opened.set("once", b"value", create=True)
    opened.put(b"second")
    lease.release()
    found = client.cell("ledger").read()
    assert (found.value, dict(found.entries)) == (b"second", {"once": b"value"})


@pytest.mark.quick_on("aio")
def test_connections_that_are_reset_are_made_anew(proxies: list[TcpProxy], connect: Connect) -> None:
    client = connect(through(proxies))
    lease = client.lock("x", ttl_s=60.0).acquire()
    for _ in range(3):
        for proxy in proxies:
            proxy.cut()
        assert each(client, "y") > 0
    renewed(lease, client)
    lease.release()


@pytest.mark.quick_on("aio")
def test_a_node_that_missed_writes_of_a_cell_is_given_the_newest_before_it_counts(
    quorum: QuorumServers, proxies: list[TcpProxy], connect: Connect
) -> None:
    client = connect(through(proxies))
    lease = client.lock("x", ttl_s=6.0).acquire()
    opened = client.cell("ledger").open(lease)
    opened.put(b"all have this")
    for proxy in proxies[:2]:
        proxy.silence()
    opened.put(b"three have this")
    opened.set("entry", b"three")
    lease.release()
    for server in quorum.servers[3:]:  # one that has it, and the two that missed it, are left
        server.kill()
    other = connect(quorum.url)
    lease = other.lock("x").acquire(timeout_s=60)
    opened = other.cell("ledger").open(lease)
    assert opened.value == b"three have this"
    assert dict(other.cell("ledger").read().entries) == {"entry": b"three"}
    opened.put(b"after")
    assert other.cell("ledger").read().value == b"after"
    lease.release()


def test_a_node_that_missed_an_opening_takes_its_puts_when_it_is_needed(
    quorum: QuorumServers, connect: Connect
) -> None:
    client = connect(quorum.url)

    def all_count() -> bool:
        """A node that is admitted after the first token has no vote on a cell that it has no copy of."""
        client.cell("ledger").read()
        return all(b"run" in server.command("HKEYS", "holdfast:quorum:node") for server in quorum.servers)

    eventually(all_count)
    lease = client.lock("x", ttl_s=60.0).acquire()
    late = quorum.servers[2]
    late.kill()
    opened = client.cell("ledger").open(lease)
    late.start()
    for server in quorum.servers[:2]:
        server.kill()
    opened.put(b"with two dead")
    assert has(late, "ledger", b"with two dead")
    assert client.cell("ledger").read().value == b"with two dead"


def test_a_value_that_was_read_stays_although_only_one_node_had_it(quorum: QuorumServers, connect: Connect) -> None:
    writer = connect(quorum.url)
    lease = writer.lock("x", ttl_s=60.0).acquire()
    opened = writer.cell("ledger").open(lease)
    opened.put(b"a majority has this")
    # Whoever missed that takes nothing more unless another gives it a copy, so the one that stays must have it.
    alone = next(server for server in quorum.servers if has(server, "ledger", b"a majority has this"))
    others = [server for server in quorum.servers if server is not alone]
    set_patience(writer, 1.0)
    for server in others:
        server.kill()
    with pytest.raises(OutcomeUnknown):
        opened.put(b"one has this")
    for server in others[2:]:
        server.start()
    assert connect(quorum.url).cell("ledger").read().value == b"one has this"
    alone.kill()
    others[0].start()
    assert connect(quorum.url).cell("ledger").read().value == b"one has this"


# -- signals


class Waiting:
    """Someone who waits for the lock ``x`` in a thread."""

    def __init__(self, client: Any) -> None:
        self.lease: Any = None
        self._lock = client.lock("x", ttl_s=3.0)
        self._thread = threading.Thread(target=self._wait)
        self._thread.start()

    def _wait(self) -> None:
        self.lease = self._lock.acquire(timeout_s=60)

    def entered(self) -> Any:
        self._thread.join(100)
        return self.lease


def test_a_waiter_whose_signals_are_lost_finds_out_by_looking(
    quorum: QuorumServers, proxies: list[TcpProxy], connect: Connect
) -> None:
    lease = connect(quorum.url).lock("x").acquire()
    waiter = Waiting(connect(through(proxies)))
    eventually(lambda: all(any(connection.carries_signals for connection in proxy.connections) for proxy in proxies))
    for proxy in proxies:
        proxy.silence(listening)
    lease.release()
    assert waiter.entered().token > lease.token


# -- servers that are full


@pytest.mark.quick_on("aio")
def test_nodes_without_free_memory_refuse_new_claims_and_allow_renewals_and_releases(
    quorum: QuorumServers, connect: Connect
) -> None:
    client = connect(quorum.url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    set_patience(client, 2.0)
    for server in quorum.servers[:3]:
        server.command("CONFIG", "SET", "maxmemory", "1")
    with pytest.raises(Unavailable, match="out of memory"):
        client.lock("y").acquire()
    set_patience(client, 20.0)
    renewed(lease, client)
    lease.release()
    eventually(lambda: not any(map(claims_on, quorum.servers[:3])))
    for server in quorum.servers[:3]:
        server.command("CONFIG", "SET", "maxmemory", "0")
    assert each(client) > lease.token
