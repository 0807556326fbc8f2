"""How the primary is found through Sentinel, with scripted replies."""

from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast._transport.operations import run
from holdfast._transport.redis.protocol import ErrorReply
from holdfast.contract import Switching
from holdfast.engines.redis.deployments import SentinelAddresses, deployment_at
from holdfast.engines.redis.sentinel import ROLE_AND_PING, PrimarySearch
from holdfast.engines.redis.verifier import Query, Replaced
from holdfast.errors import OutcomeUnknown, Unavailable


class Connection:
    def __init__(self, where: str) -> None:
        self.where = where
        self.closed = False

    def close(self) -> None:
        self.closed = True


class Servers:
    """Sentinels, each with the primary that it names, and the replies of the other servers to ROLE and PING."""

    def __init__(self, named_by: dict[str, str], roles: dict[str, bytes]) -> None:
        self.named_by = named_by
        self.roles = roles
        self.pings: dict[str, Any] = {}
        self.states: dict[str, dict[str, str]] = {}
        self.replica_hosts: dict[str, list[str]] = {}
        self.asked: list[str] = []
        self.opened: list[Connection] = []
        addresses = deployment_at(f"redis+sentinel://{','.join(named_by)}/main", asynchronous=False)
        assert isinstance(addresses, SentinelAddresses)
        self.search = PrimarySearch(addresses)

    def ask(self, query: Query) -> list[Any]:
        assert query.server is not None
        where = query.server.where
        self.asked.append(where)
        if query.bodies is ROLE_AND_PING:
            if where not in self.roles:
                return [None, Unavailable(f"{where} is down")]
            self.opened.append(Connection(where))
            return [self.opened[-1], [self.roles[where]], self.pings.get(where, b"PONG")]
        if not self.named_by[where]:
            return [Unavailable(f"{where} is down")] * len(query.bodies)
        host, port = self.named_by[where].split(":")
        state = {"ip": host, "port": port, "flags": "master", "config-epoch": "1", "num-slaves": "1"}
        state |= self.states.get(where, {})
        if "refuses" in state:
            return [*[ErrorReply("NOPERM")] * 3, [host.encode(), port.encode()]]
        replicas = [[b"ip", replica.encode(), b"port", b"1"] for replica in self.replica_hosts.get(where, ())]
        return [
            where.encode(),
            *([replicas] if any(b"SLAVES" in body for body in query.bodies) else []),
            [word.encode() for pair in state.items() for word in pair],
            [host.encode(), port.encode()],
        ]

    def find(self) -> str:
        """Find the primary. All connections are closed but the one to it."""
        self.opened, self.asked = [], []
        connection: Connection = run(self.search.operation(), self.ask)
        assert [one for one in self.opened if not one.closed] == [connection]
        return connection.where

    def vouch(self, where: str) -> type:
        self.asked = []
        return type(run(self.search.vouch(where), self.ask))


def test_a_server_that_is_down_or_a_replica_is_passed_over() -> None:
    servers = Servers({"s1:1": "down:1", "s2:1": "b:1", "s3:1": "a:1"}, {"a:1": b"master", "b:1": b"slave"})
    assert servers.find() == "a:1"
    assert servers.asked == ["s1:1", "s2:1", "s3:1", "down:1", "b:1", "a:1"]


def test_a_primary_that_still_loads_its_data_is_passed_over() -> None:
    """It was restarted, and the first Sentinel has not heard yet that another server took over."""
    servers = Servers({"s1:1": "old:1", "s2:1": "new:1"}, {"old:1": b"master", "new:1": b"master"})
    servers.pings["old:1"] = ErrorReply("LOADING Redis is loading the dataset in memory")
    assert servers.find() == "new:1"


def test_a_sentinel_whose_primary_did_not_serve_is_asked_last() -> None:
    servers = Servers({"s1:1": "old:1", "s2:1": "new:1"}, {"old:1": b"master", "new:1": b"master"})
    assert servers.find() == "old:1"
    servers.search.doubt()
    assert servers.find() == "new:1"


def test_a_sentinel_that_missed_a_failover_is_outvoted() -> None:
    """The former primary runs again, and nobody has told it that it is none."""
    servers = Servers({"s1:1": "old:1", "s2:1": "new:1", "s3:1": "new:1"}, {"old:1": b"master", "new:1": b"master"})
    assert servers.find() == "new:1"
    assert servers.find() == "new:1"
    assert servers.asked == ["s2:1", "s3:1", "new:1"]


def test_a_new_primary_is_tried_even_if_only_one_sentinel_names_it() -> None:
    servers = Servers({"s1:1": "old:1", "s2:1": "old:1", "s3:1": "new:1"}, {"old:1": b"slave", "new:1": b"master"})
    assert servers.find() == "new:1"


def test_the_sentinel_that_knew_the_primary_is_asked_first_the_next_time() -> None:
    servers = Servers({"s1:1": "b:1", "s2:1": "a:1"}, {"a:1": b"master", "b:1": b"slave"})
    servers.find()
    servers.find()
    assert servers.asked[0] == "s2:1"


def test_without_a_primary_every_connection_is_closed_and_the_error_names_what_was_found() -> None:
    servers = Servers({"s1:1": "b:1"}, {"b:1": b"slave"})
    with pytest.raises(Unavailable, match="s1:1 names b:1, which is a replica"):
        servers.find()
    assert all(one.closed for one in servers.opened)


OLDER, BUSY, DOWN = {"config-epoch": "0"}, {"flags": "master,failover_in_progress"}, {"flags": "s_down,master"}


@pytest.mark.parametrize(
    ("named", "states", "verdict"),
    [
        pytest.param("aaa", {}, type(None), id="all agree"),
        pytest.param("aa-", {}, type(None), id="one is away"),
        pytest.param("baa", {"s0:1": OLDER}, type(None), id="one has missed the failover to it"),
        pytest.param("aaa", {"s2:1": BUSY | {"ip": "b"}}, type(None), id="the failover to it is being finished"),
        pytest.param("a--", {}, OutcomeUnknown, id="cut off with one"),
        pytest.param("aaa", {"s2:1": BUSY}, Switching, id="the last has begun a failover"),
        pytest.param("aaa", {"s0:1": DOWN, "s1:1": DOWN}, OutcomeUnknown, id="most cannot reach it"),
        pytest.param("aab", {"s0:1": OLDER, "s1:1": OLDER}, Replaced, id="most have missed the failover from it"),
        pytest.param("aab", {f"s{n}:1": {"refuses": ""} for n in range(3)}, Replaced, id="none tells its epoch"),
    ],
)
def test_sentinels_vouch_only_for_a_primary_whose_replacement_has_not_begun(
    named: str, states: dict[str, dict[str, str]], verdict: type
) -> None:
    servers = Servers({f"s{n}:1": "" if one == "-" else f"{one}:1" for n, one in enumerate(named)}, {})
    servers.states = states
    assert servers.vouch("a:1") is verdict


def test_a_silent_sentinel_is_asked_again_only_if_the_others_are_too_few(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.engines.redis.sentinel.SILENT_S", 3600.0)
    servers = Servers({"s1:1": "", "s2:1": "a:1", "s3:1": "a:1"}, {})
    servers.vouch("a:1")
    servers.vouch("a:1")
    assert servers.asked == ["s2:1", "s3:1"]
    servers.named_by |= {"s1:1": "a:1", "s2:1": ""}
    assert servers.vouch("a:1") is type(None)


@pytest.mark.parametrize(
    ("listings", "count"),
    [
        pytest.param([["::2"]] * 3, 1, id="it is listed"),
        pytest.param([["0:0::2"]] * 3, 1, id="it is listed in another spelling"),
        pytest.param([[]] * 3, 1, id="it is hidden"),
        pytest.param([["::3"]] * 3, 2, id="another is listed"),
        pytest.param([["::2"], ["::3"], ["::2"]], 2, id="one sentinel lists another"),
        pytest.param([["::3"], ["its-name"], ["::3"]], 2, id="another is listed under two names"),
    ],
)
def test_a_connected_replica_adds_to_the_listed_ones_unless_it_is_among_them(
    listings: list[list[str]], count: int
) -> None:
    servers = Servers(dict.fromkeys(("s0:1", "s1:1", "s2:1"), "a:1"), {"a:1": b"master"})
    servers.replica_hosts = dict(zip(servers.named_by, listings, strict=True))
    connected = frozenset({"::2:1"})
    servers.find()
    assert servers.search.replicas_with(connected) == count
    assert servers.vouch("a:1") is type(None)
    assert servers.search.replicas_with(connected) == count


def test_a_replica_is_forgotten_only_when_all_sentinels_were_asked_for_their_lists() -> None:
    servers = Servers(dict.fromkeys(("s0:1", "s1:1", "s2:1"), "a:1"), {"a:1": b"master"})
    servers.replica_hosts = {where: ["10.0.0.2"] for where in servers.named_by}
    servers.find()
    servers.replica_hosts = {where: ["10.0.0.3"] for where in servers.named_by}
    connected = frozenset({"10.0.0.3:1"})
    run(servers.search.vouch("a:1", by_any=True), servers.ask)
    run(servers.search.vouch("a:1", lacks_replica=True), servers.ask)
    assert servers.search.replicas_with(connected) == 2
    servers.vouch("a:1")
    assert servers.search.replicas_with(connected) == 1
