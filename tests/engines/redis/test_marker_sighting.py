"""Where only a plain command may ask INFO, clients notice what they notice elsewhere."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast import OutcomeUnknown
from holdfast._transport.operations import run
from holdfast._transport.redis.connections import RedisConnection
from holdfast._transport.redis.protocol import ErrorReply, ScriptCall
from holdfast._transport.redis.script import Script
from holdfast.continuity import Continuity
from holdfast.engines.redis import marker
from holdfast.engines.redis.deployments import deployment_at
from holdfast.engines.redis.keys import RedisKeys
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import ask
from tests.engines.redis.test_marker import MARKER, age_marker, is_let_in
from tests.support.redis_live import LiveRedis

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]


@pytest.fixture(autouse=True)
def scripts_may_not_call_info(monkeypatch: pytest.MonkeyPatch) -> None:
    refused = marker.COMPARE.source.decode().replace("'INFO'", "'SAVE'")  # which Redis allows in no script
    monkeypatch.setattr(marker, "COMPARE", Script(refused))
    monkeypatch.setattr("holdfast.engines.redis.verifier.CHECK_S", 0.0)


@pytest.fixture
def spare(tmp_path: Path) -> Iterator[RedisServer]:
    (tmp_path / "spare").mkdir()
    with RedisServer(tmp_path / "spare") as server:
        yield server


def promote_copy(primary: LiveRedis, spare: RedisServer) -> None:
    primary.client.config_set("repl-diskless-sync", "no")
    ask(spare.port, "REPLICAOF", "127.0.0.1", primary.port)
    eventually(lambda: b"master_link_status:up" in spare.command("INFO", "replication"))
    ask(spare.port, "REPLICAOF", "NO", "ONE")


def send(server: Any, command: Any) -> Any:
    target: Any = deployment_at(server.url, asynchronous=False)
    with closing(RedisConnection(target, 30)) as connection:
        return connection.exchange(command.by_text() if isinstance(command, ScriptCall) else command, 1, 30)[0]


class Checker(Continuity):
    """A client that only checks the marker, through a proxy that may pass each command to another server."""

    def __init__(self) -> None:
        super().__init__()
        self.markers = marker.Markers(RedisKeys("", False), self)
        self.round_trips = 0
        self.changes = 0

    def primary_changed(self) -> None:
        self.changes += 1

    def check_by(self, answer: Callable[[Any], Any]) -> Any:
        def exchange(commands: Any) -> list[Any]:
            self.round_trips += 1
            return [answer(command) for command in commands]

        return run(self.markers.check(marker.Place("proxy"), is_careless=True), exchange)

    def check(self, *servers: Any) -> Any:
        """Send one command to each of the ``servers``, and the remaining commands to the last."""
        route = iter(servers)
        return self.check_by(lambda command: send(next(route, servers[-1]), command))


def test_existing_and_new_clients_notice_a_promotion(server: LiveRedis, spare: RedisServer, connect: Connect) -> None:
    with closing(TcpProxy(server.port)) as proxy:
        client = connect(proxy.url)
        assert is_let_in(client)
        promote_copy(server, spare)
        proxy.target = ("127.0.0.1", spare.port)
        proxy.cut()
        assert not is_let_in(connect(proxy.url))
        assert not is_let_in(client)


def test_a_new_client_notices_a_restart_from_a_snapshot(server: LiveRedis) -> None:
    before = Checker().check(server)
    server.client.save()
    server.restart()
    client = Checker()
    assert client.check(server).ended == before.now
    assert client.recovery_delay().why == marker.RESTARTED


def test_a_restart_is_noticed_although_the_marker_in_the_snapshot_was_long_unused(server: LiveRedis) -> None:
    Checker().check(server)
    age_marker(server, marker.KEPT_S, "seen", "checked")
    server.client.mset({f"page {number}": "cached" for number in range(500)})  # for Redis before version 7
    server.client.save()
    server.restart()
    client = Checker()
    client.check(server)
    assert client.recovery_delay().why == marker.RESTARTED


def test_a_check_of_an_unchanged_server_takes_one_round_trip(server: LiveRedis) -> None:
    client = Checker()
    client.check(server)
    client.round_trips = 0
    assert client.check(server).run.decode() == server.client.info()["run_id"]
    assert (client.round_trips, client.changes, client.recovery_delay()) == (1, 0, None)


@pytest.mark.parametrize("is_noted", [False, True])
@pytest.mark.parametrize("commands_before", [1, 3, 4])
def test_a_failover_in_mid_check_is_noticed_and_keeps_its_first_date(
    server: LiveRedis, spare: RedisServer, commands_before: int, is_noted: bool
) -> None:
    client = Checker()
    client.check(server)
    promote_copy(server, spare)  # a first replica changes the primary's history, so the next check tells the script
    noted = Checker().check(spare) if is_noted else None
    found = client.check(*[server] * commands_before, spare)
    assert client.recovery_delay().why == marker.PROMOTED
    assert client.changes
    assert found.started == 0
    assert noted is None or found.promoted == noted.promoted


def test_a_promotion_that_is_long_past_delays_nobody_but_counts_as_a_change(
    server: LiveRedis, spare: RedisServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    idle, nightly = Checker(), Checker()
    idle.check(server)
    promote_copy(server, spare)
    age_marker(spare, marker.KEPT_S, "seen", "checked")
    monkeypatch.setattr(marker, "KEPT_S", 0)
    # The spare has loaded its primary's keys. After so long it would be too old for that to count as a restart.
    monkeypatch.setattr("holdfast.engines.redis.marker_sighting.has_loaded_keys", lambda info: False)
    for client in (nightly, idle):
        client.check(spare)
        assert client.recovery_delay() is None
    assert idle.changes == 1
    assert ask(spare.port, "TTL", MARKER) == -1  # to a client that has no INFO, the marker gives the server's age


def test_an_info_that_fails_is_asked_again_and_one_that_is_forbidden_is_not(server: LiveRedis) -> None:
    def refusing(text: str) -> Callable[[Any], Any]:
        return lambda command: send(server, command) if isinstance(command, ScriptCall) else ErrorReply(text)

    client = Checker()
    for text in ("BUSY with a script", "ERR no upstream"):
        assert isinstance(client.check_by(refusing(text)), OutcomeUnknown)
        assert client.check(server).run
    assert not client.check_by(refusing("NOPERM info")).run
    assert not client.check(server).run
    assert client.recovery_delay() is None


def test_an_info_that_names_another_process_each_time_is_done_without(server: LiveRedis) -> None:
    shards = itertools.count(1)

    def answer(command: Any) -> Any:
        if isinstance(command, ScriptCall):
            return send(server, command)
        return b"run_id:%x\r\nuptime_in_seconds:3600\r\n" % next(shards)

    client = Checker()
    client.check_by(answer)
    client.round_trips = 0
    assert not client.check_by(answer).run
    assert (client.round_trips, client.recovery_delay()) == (1, None)
