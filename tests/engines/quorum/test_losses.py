"""Restarts of a quorum's nodes hold locks back only if data may be lost, and then until one deadline for all."""

import math
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast._transport.redis.nodes.group import ServerIdentity
from holdfast.continuity import Continuity
from holdfast.engines.quorum import losses
from holdfast.engines.quorum.engine import QuorumEngine
from holdfast.engines.quorum.losses import QuorumLosses
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import SYNCED, QuorumServers, url_of
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, State, Turnstile

pytestmark = pytest.mark.live

LONG_S = 3600.0


class Client:
    """An engine and its link. Its pauses are so long that they outlast any test."""

    def __init__(self, url: str) -> None:
        self.engine = QuorumEngine(url)
        self.link = self.engine.blocking_link()
        self._uses = 0

    def call(self, request: Any) -> Any:
        results: list[Any] = []

        def is_answered() -> bool:
            try:
                results.append(self.link.call(request, 30.0))
            except Unavailable, OutcomeUnknown:
                return False
            return True

        eventually(is_answered)
        return results[0]

    def use(self) -> None:
        """Take free locks until each node has replied to a stamp of its present process."""

        def is_stamped() -> bool:
            self._uses += 1
            turnstile = Turnstile("lock", f"{id(self)} {self._uses}", 1)
            assert self.call(self.engine.enter(turnstile, Claim("a", 1, 0.05), True)).state is State.ADMITTED
            processes = self.engine._losses._processes.values()
            return len(processes) == 3 and all(known.heard_at > began and known.number for known in processes)

        began = self.engine._losses.now()
        for _ in range(3):
            eventually(is_stamped)

    def is_paused(self) -> bool:
        return self.engine.continuity.recovery_delay() is not None


type NewClient = Callable[[str], Client]


@pytest.fixture
def new_client(monkeypatch: pytest.MonkeyPatch) -> Iterator[NewClient]:
    monkeypatch.setattr("holdfast.continuity.LONGEST_RECOVERY_DELAY_S", LONG_S)
    monkeypatch.setattr(losses, "STAMP_EVERY_S", 0.0)
    monkeypatch.setattr(losses, "FRESH_S", math.inf)
    clients: list[Client] = []
    yield lambda url: clients.append(Client(url)) or clients[-1]
    for client in clients:
        client.link.close()


@pytest.fixture
def quorum(tmp_path: Path) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path, *SYNCED, count=3) as servers:
        yield servers


def restart_all(quorum: QuorumServers, change: Callable[[RedisServer], object] = lambda server: None) -> None:
    for server in quorum.servers:
        server.kill()
    for server in quorum.servers:
        change(server)
        server.start()


def files_of(server: RedisServer) -> list[Path]:
    return [path for path in server.folder.rglob("appendonly*") if path.is_file()]


def empty(server: RedisServer) -> None:
    for path in files_of(server):
        path.unlink()


def test_restarts_of_nodes_that_have_kept_their_data_pause_nobody(quorum: QuorumServers, new_client: NewClient) -> None:
    client = new_client(quorum.url)
    client.use()
    restart_all(quorum)
    new_client(quorum.url).use()
    restart_all(quorum)
    client.use()
    assert not client.is_paused()


def test_restored_nodes_pause_all_clients_until_an_operator_ends_that(
    quorum: QuorumServers, new_client: NewClient
) -> None:
    client = new_client(quorum.url)
    client.use()
    backup = {path: path.read_bytes() for server in quorum.servers for path in files_of(server)}
    client.use()
    restart_all(quorum, lambda server: [path.write_bytes(backup[path]) for path in files_of(server)])
    client.use()
    assert client.is_paused()
    client.call(client.engine._board.share())
    newcomer = new_client(quorum.url)
    newcomer.use()
    assert newcomer.is_paused()
    newcomer.call(newcomer.engine._board.end_delay())
    client.call(client.engine._board.share())
    assert not client.is_paused()
    assert not newcomer.is_paused()


def test_emptied_nodes_pause_a_client_that_knew_them(quorum: QuorumServers, new_client: NewClient) -> None:
    client = new_client(quorum.url)
    client.use()
    restart_all(quorum, empty)
    client.use()
    assert client.is_paused()


@pytest.mark.parametrize(("arguments", "restarts", "is_paused"), [((), 2, True), ((), 1, False), (SYNCED, 2, False)])
def test_new_clients_pause_if_most_nodes_have_loaded_keys_from_before_the_first_use(
    tmp_path: Path, new_client: NewClient, arguments: tuple[str, ...], restarts: int, is_paused: bool
) -> None:
    with QuorumServers(tmp_path, *arguments, count=3) as quorum:
        for server in quorum.servers[:restarts]:
            server.command("SET", "page", "cached")
            server.command("SAVE")
            server.restart()
        for _ in range(2):  # the second client finds what the first has written
            client = new_client(quorum.url)
            client.use()
            assert client.is_paused() is is_paused
            client.call(client.engine._board.share())


def test_a_lost_reply_of_a_handshake_is_asked_again(quorum: QuorumServers, new_client: NewClient) -> None:
    proxies = [TcpProxy(server.port) for server in quorum.servers]
    try:
        client = new_client(url_of([proxy.port for proxy in proxies]))
        client.use()
        restart_all(quorum)
        for proxy in proxies:
            proxy.swallow_reply_to(b"ZRANGE")
        client.use()
        assert not client.is_paused()
    finally:
        for proxy in proxies:
            proxy.close()


def test_a_move_to_old_servers_counts_from_when_the_first_client_noticed_it(
    quorum: QuorumServers, new_client: NewClient
) -> None:
    early, late = new_client(quorum.url), new_client(quorum.url)
    for client in (early, late):
        for node in range(3):
            client.engine._losses.connected(node, ServerIdentity(b"former", False))
            client.engine._losses._processes[node].heard_at -= 1000.0
    for client, idle_s in ((early, 100.0), (late, 0.0)):
        for node in range(3):
            client.engine._losses.connected(node, ServerIdentity(b"moved", False, uptime_s=10 * LONG_S))
        assert client.engine.continuity.undated()
        unposted = client.engine._losses.unposted
        client.engine._losses._processes.clear()  # the real nodes take the place of those
        client.engine._losses.unposted = unposted._replace(at=unposted.at - idle_s)
        client.call(client.engine._board.share())
    assert 0 < late.engine.continuity.recovery_delay().left_s <= LONG_S - 100.0


def test_a_history_that_may_not_be_read_and_an_outdated_handshake_are_no_loss() -> None:
    continuity = Continuity(lambda: 0.0)
    known = QuorumLosses(3, continuity, lambda: 0.0)
    first = ServerIdentity(b"first", True, history={b"first": 5})
    second = ServerIdentity(b"second", True, history={b"first": 5, b"second": 6})
    for identity in (first, second, first, ServerIdentity(b"third", True, history=None)):
        for node in range(3):
            known.connected(node, identity)
    assert continuity.recovery_delay() is None
