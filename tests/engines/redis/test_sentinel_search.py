"""How the primary is found through Sentinel, with scripted replies."""

from __future__ import annotations

from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast._transport.operations import run
from holdfast._transport.redis.protocol import ErrorReply
from holdfast.engines.redis.deployments import SentinelAddresses, deployment_at
from holdfast.engines.redis.sentinel import ROLE_AND_PING, Answer, PrimarySearch, ServerQuery, first_reply
from holdfast.errors import Unavailable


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
        self.opened: list[Connection] = []
        addresses = deployment_at(f"redis+sentinel://{','.join(named_by)}/main", asynchronous=False)
        assert isinstance(addresses, SentinelAddresses)
        self.search = PrimarySearch(addresses)

    def ask(self, query: ServerQuery) -> Answer:
        where = query.server.where
        if where not in (self.roles if query.commands == ROLE_AND_PING else self.named_by):
            return None, Unavailable(f"{where} is down")
        self.opened.append(Connection(where))
        if query.commands == ROLE_AND_PING:
            return self.opened[-1], first_reply([[self.roles[where]], self.pings.get(where, b"PONG")])
        return self.opened[-1], self.named_by[where].encode().split(b":")

    def find(self, known: str = "") -> str:
        """Find the primary. All connections are closed but the one to it."""
        self.opened = []
        connection: Connection = run(self.search.operation(known), self.ask)
        assert [one for one in self.opened if not one.closed] == [connection]
        return connection.where


def test_a_server_that_is_down_or_a_replica_is_passed_over() -> None:
    servers = Servers({"s1:1": "down:1", "s2:1": "b:1", "s3:1": "a:1"}, {"a:1": b"master", "b:1": b"slave"})
    assert servers.find() == "a:1"
    assert [one.where for one in servers.opened] == ["s1:1", "s2:1", "s3:1", "b:1", "a:1"]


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
    assert [one.where for one in servers.opened] == ["s2:1", "s3:1", "new:1"]


def test_what_the_only_sentinel_knows_that_heard_of_a_failover_is_tried() -> None:
    servers = Servers({"s1:1": "old:1", "s2:1": "old:1", "s3:1": "new:1"}, {"old:1": b"slave", "new:1": b"master"})
    assert servers.find() == "new:1"


def test_the_sentinel_that_knew_the_primary_is_asked_first_the_next_time() -> None:
    servers = Servers({"s1:1": "b:1", "s2:1": "a:1"}, {"a:1": b"master", "b:1": b"slave"})
    servers.find()
    servers.find(known="a:1")
    assert [one.where for one in servers.opened] == ["s2:1", "a:1"]


def test_without_a_primary_every_connection_is_closed_and_the_error_names_what_was_found() -> None:
    servers = Servers({"s1:1": "b:1"}, {"b:1": b"slave"})
    with pytest.raises(Unavailable, match="s1:1 names b:1, which is a replica"):
        servers.find()
    assert all(one.closed for one in servers.opened)
    assert servers.search.answered
