"""A reply counts only if the replicas acknowledge something new, even if its request has written nothing.

Redis 7.0 lets WAIT cover all earlier writes, and later versions only those of its own connection.
So CI runs these tests on the newest Redis too.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast import HoldfastError
from holdfast.contract import Request
from holdfast.engines.redis.engine import RedisEngine
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import SERVICE, RedisCluster, SentinelDeployment, ask, info
from holdfast.model import Claim, Fence, State, Turnstile

pytestmark = pytest.mark.live

LOCK = Turnstile("lock", "x", 1)
HOLDER = Claim("holder", 1, 600.0, "", "", b"")
OTHER = Claim("other", 1, 600.0, "", "", b"")
FENCE = Fence("lock:x", 2, "holder", 1)
STALE_FENCE = Fence("lock:x", 1, "other", 1)

WRITING_NOTHING: dict[str, Callable[[RedisEngine], Request[Any]]] = {
    "a read": lambda engine: engine.read("cell", None),
    "a look": lambda engine: engine.look(LOCK),
    "a busy lock": lambda engine: engine.enter(LOCK, OTHER, True),
    "a lost lease": lambda engine: next(iter(engine.renew([(LOCK, OTHER)]))),
    "a refused opening": lambda engine: engine.open("cell", STALE_FENCE),
    "a refused put": lambda engine: engine.put("cell", STALE_FENCE, 1, "stale", b"stale", ()),
    "a missing cell": lambda engine: engine.drop("missing"),
}

CONDITIONS = {
    "full": [("CONFIG", "SET", "maxmemory", "1")],
    "full, without PUBLISH": [("CONFIG", "SET", "maxmemory", "1"), ("ACL", "SETUSER", "app", "-publish")],
}

WITHOUT_ECHO = [("ACL", "SETUSER", "app", "-publish", "-hset")]
"""The commands after which a primary can send its replica nothing for a client."""


class Client:
    """One connection with threads, and one with asyncio, after a lock was acquired and a cell written."""

    def __init__(self, url: str, stack: contextlib.ExitStack) -> None:
        self.engine = engine = RedisEngine(url)
        self._link = stack.enter_context(contextlib.closing(engine.blocking_link()))
        self._runner = stack.enter_context(asyncio.Runner())
        self._async_link = self._runner.run(self._open_async_link())
        stack.callback(lambda: self._runner.run(self._async_link.close()))
        assert self.call(engine.enter(LOCK, HOLDER, False)).state is State.ADMITTED
        version = self.call(engine.open("cell", FENCE)).version
        assert self.call(engine.put("cell", FENCE, version, "first", b"old", ())).accepted
        for build in WRITING_NOTHING.values():  # the first refusal marks the lock as wanted, which is a write
            self.call(build(engine))
            self.call_async(build(engine))

    async def _open_async_link(self) -> Any:
        return self.engine.async_link()

    def call(self, request: Request[Any], timeout_s: float = 30) -> Any:
        return self._link.call(request, timeout_s)

    def call_async(self, request: Request[Any], timeout_s: float = 30) -> Any:
        return self._runner.run(self._async_link.call(request, timeout_s))

    def read(self) -> list[bytes]:
        return [call(self.engine.read("cell", None)).value for call in (self.call, self.call_async)]

    def answered(self) -> list[str]:
        """Return the requests of `WRITING_NOTHING` whose replies count."""
        names = []
        for name, build in WRITING_NOTHING.items():
            for call in (self.call, self.call_async):
                with contextlib.suppress(HoldfastError):
                    call(build(self.engine), 2)
                    names.append(name)
        return names


@pytest.fixture
def stack(monkeypatch: pytest.MonkeyPatch) -> Iterator[contextlib.ExitStack]:
    """What to close. Clients keep their connections, and check the marker only once, since a check is a write."""
    for module in ("_transport.connection_pool", "engines.redis.sentinel"):
        monkeypatch.setattr(f"holdfast.{module}.IDLE_S", 3600.0)
    monkeypatch.setattr("holdfast.engines.redis.verifier.CHECK_S", 3600.0)
    monkeypatch.setattr("holdfast.engines.redis.verifier.ACK_S", 3600.0)  # replicas get their share of each timeout
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def service(tmp_path: Path, stack: contextlib.ExitStack) -> SentinelDeployment:
    service = stack.enter_context(SentinelDeployment(tmp_path, down_after_ms=120_000))
    primary = service.primary
    ask(primary.port, "ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all")
    ask(primary.port, "CONFIG", "SET", "repl-timeout", "600")
    ask(primary.port, "CONFIG", "SET", "repl-ping-replica-period", "600")
    return service


def connect_to(service: SentinelDeployment, stack: contextlib.ExitStack, commands: list[Any]) -> Client:
    """Return a client of the service, and then send ``commands`` to the primary."""
    client = Client(service.url.replace("://", "://app:secret@"), stack)
    for command in commands:
        ask(service.primary.port, *command)
    return client


def has_acknowledged_all(primary: RedisServer) -> bool:
    replication = info(primary.port, "INFO REPLICATION")
    return f"offset={replication['master_repl_offset']}," in replication.get("slave0", "")


def kill_sentinels(service: SentinelDeployment) -> None:
    for sentinel in service.sentinels:
        sentinel.kill()


@pytest.mark.parametrize("condition", CONDITIONS)
def test_a_primary_answers_without_its_sentinels_but_not_once_its_replica_is_cut_off_too(
    service: SentinelDeployment, stack: contextlib.ExitStack, condition: str
) -> None:
    primary, replica = service.servers
    client = connect_to(service, stack, CONDITIONS[condition])
    kill_sentinels(service)
    assert client.read() == [b"old", b"old"]
    eventually(lambda: has_acknowledged_all(primary))
    replica.pause()  # the primary cannot tell this from a replica that has taken over beyond a cut
    stack.callback(replica.resume)
    assert client.answered() == []


def test_a_primary_that_can_send_its_replica_nothing_answers_only_by_the_word_of_the_sentinels(
    service: SentinelDeployment, stack: contextlib.ExitStack
) -> None:
    client = connect_to(service, stack, WITHOUT_ECHO)
    assert client.read() == [b"old", b"old"]
    kill_sentinels(service)
    with pytest.raises(HoldfastError):
        client.read()


def test_a_full_primary_of_a_cluster_answers_alone_but_not_once_its_replica_is_cut_off_too(
    tmp_path: Path, stack: contextlib.ExitStack
) -> None:
    cluster = stack.enter_context(RedisCluster(tmp_path, "--repl-ping-replica-period", "600", timeout_ms=120_000))
    primaries = cluster.servers[:3]
    client = Client(cluster.url, stack)
    (primary,) = (node for node in primaries if node.ask("KEYS", "holdfast:*cell*"))
    primary.ask("CONFIG", "SET", "maxmemory", "1")
    for node in primaries:
        if node is not primary:
            node.ask("ACL", "SETUSER", "default", "-cluster")  # so it vouches for nobody
    assert client.read() == [b"old", b"old"]
    eventually(lambda: has_acknowledged_all(primary))
    replica = cluster.servers[primaries.index(primary) + 3]
    replica.pause()
    stack.callback(replica.resume)
    for call in (client.call, client.call_async):
        with pytest.raises(HoldfastError):
            call(client.engine.read("cell", None), 2)


# -- A new replica must not make up for one that has taken over


def add_replica(primary: RedisServer, folder: Path, stack: contextlib.ExitStack, *options: str) -> None:
    """Start a replica, and wait until it acknowledges writes."""
    folder.mkdir()
    replica = stack.enter_context(RedisServer(folder, "--replicaof", "127.0.0.1", str(primary.port), *options))

    def is_acknowledging() -> bool:
        return any(int(port) == replica.port and int(offset) for _, port, offset in ask(primary.port, "ROLE")[2])

    eventually(is_acknowledging, 60)


def test_a_replica_that_the_client_has_not_noticed_does_not_stand_in_for_the_promoted_one(
    service: SentinelDeployment, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    primary, promoted = service.servers
    client = connect_to(service, stack, [])
    kill_sentinels(service)
    add_replica(primary, tmp_path / "new", stack)
    ask(promoted.port, "REPLICAOF", "NO", "ONE")
    assert client.answered() == []


@pytest.mark.parametrize("arrival", ["before", "after", "after a reset of the counts"])
def test_a_replica_that_no_sentinel_has_noticed_does_not_stand_in_for_a_disconnected_one(
    service: SentinelDeployment, stack: contextlib.ExitStack, tmp_path: Path, arrival: str
) -> None:
    primary, listed = service.servers
    early = connect_to(service, stack, []) if arrival == "before" else None
    ask(primary.port, "ACL", "SETUSER", "default", "-info")  # so the sentinels learn of no further replica
    listed.pause()
    stack.callback(listed.resume)
    assert ask(primary.port, "CLIENT", "KILL", "TYPE", "replica") == 1
    if arrival == "after a reset of the counts":  # as on a new primary, to which the listed replica never attached
        ask(primary.port, "CONFIG", "RESETSTAT")
    add_replica(primary, tmp_path / "new", stack)
    client = early or connect_to(service, stack, [])
    for _ in range(2):  # the sentinels vouch, and list one replica
        assert client.read() == [b"old", b"old"]
    kill_sentinels(service)
    assert client.answered() == []


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--replica-announced no", "--replica-announce-ip localhost"])
def test_a_replica_that_the_sentinels_hide_or_list_by_another_name_counts_once(
    service: SentinelDeployment, stack: contextlib.ExitStack, tmp_path: Path, option: str
) -> None:
    for sentinel in service.sentinels:
        ask(sentinel.port, "SENTINEL", "CONFIG", "SET", "resolve-hostnames", "yes")
    add_replica(service.primary, tmp_path / "new", stack, *option.split())

    def knows_new_replica(sentinel: RedisServer) -> bool:
        state = ask(sentinel.port, "SENTINEL", "MASTER", SERVICE)
        listed = len(ask(sentinel.port, "SENTINEL", "SLAVES", SERVICE))
        return state[state.index(b"num-slaves") + 1] == b"2" and listed == (1 if option.endswith(" no") else 2)

    eventually(lambda: all(map(knows_new_replica, service.sentinels)), 60)
    client = connect_to(service, stack, [])
    kill_sentinels(service)
    assert client.read() == [b"old", b"old"]


@pytest.mark.slow
def test_once_the_sentinels_have_forgotten_a_replaced_replica_they_are_no_longer_needed(
    service: SentinelDeployment, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    primary, replaced = service.servers
    client = connect_to(service, stack, [])
    replaced.kill()
    add_replica(primary, tmp_path / "new", stack)
    for sentinel in service.sentinels:
        ask(sentinel.port, "SENTINEL", "RESET", SERVICE)
    eventually(lambda: all(ask(sentinel.port, "SENTINEL", "SLAVES", SERVICE) for sentinel in service.sentinels), 60)
    for _ in range(2):
        assert client.read() == [b"old", b"old"]
    kill_sentinels(service)
    assert client.read() == [b"old", b"old"]


def test_after_a_replica_has_reconnected_the_sentinels_are_needed_only_until_they_have_vouched(
    service: SentinelDeployment, stack: contextlib.ExitStack
) -> None:
    primary = service.primary
    client = connect_to(service, stack, [])
    assert ask(primary.port, "CLIENT", "KILL", "TYPE", "replica") == 1
    eventually(lambda: has_acknowledged_all(primary), 60)
    for _ in range(2):  # the first read's echo shows the attachment, and the second read comes with a check
        assert client.read() == [b"old", b"old"]
    kill_sentinels(service)
    assert client.read() == [b"old", b"old"]


def test_in_a_cluster_a_replica_that_the_client_has_not_noticed_does_not_stand_in_for_one_that_is_cut_off(
    tmp_path: Path, stack: contextlib.ExitStack
) -> None:
    cluster = stack.enter_context(RedisCluster(tmp_path, timeout_ms=120_000))
    primaries = cluster.servers[:3]
    client = Client(cluster.url, stack)
    (primary,) = (node for node in primaries if node.ask("KEYS", "holdfast:*cell*"))
    for node in primaries:
        if node is not primary:
            node.ask("ACL", "SETUSER", "default", "-cluster")  # so it vouches for nobody
    add_replica(primary, tmp_path / "new", stack)
    replica = cluster.servers[primaries.index(primary) + 3]
    replica.pause()
    stack.callback(replica.resume)
    for call in (client.call, client.call_async):
        with pytest.raises(HoldfastError):
            call(client.engine.read("cell", None), 2)
