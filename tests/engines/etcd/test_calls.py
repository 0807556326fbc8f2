"""Which member of an etcd cluster gets the requests of threads."""

import threading
import time
from collections.abc import Sequence
from typing import Any

import pytest

from holdfast import OutcomeUnknown, Unavailable
from holdfast.engines.etcd import calls
from holdfast.engines.etcd.calls import EtcdCalls
from holdfast.engines.etcd.errors import refused
from holdfast.engines.etcd.members import ClusterMembers
from holdfast.engines.etcd.requests import MEMBERS, VERSION, txn
from holdfast.engines.etcd.target import target_at

PATIENCE_S = 6_000_000.0
"""So long that no pause of this machine changes the shares of it."""

WRITE = txn([], [])
HANDSHAKE = {VERSION: "3.5.0", MEMBERS: (1, [True] * 3)}


class Connection:
    """A connection to the current member, which answers each request with the member's number."""

    opened: list[Connection]
    limits_s: list[float]

    def __init__(self, members: ClusterMembers, timeout_s: float) -> None:
        self.member, self.closed, self.idle_since = members.current, False, 0.0
        self.is_reusable, self.cluster = True, None
        self.opened.append(self)
        self.limits_s.append(timeout_s)
        if members.names[self.member].startswith("down"):
            raise Unavailable(f"no connection to {members.names[self.member]}")

    def exchange(self, requests: Sequence[Any], *timeouts_s: float) -> list[Any]:
        return [HANDSHAKE.get(request, self.member) for request in requests]

    def close(self) -> None:
        self.closed = True


@pytest.fixture(autouse=True)
def fake(monkeypatch: pytest.MonkeyPatch) -> None:
    Connection.opened, Connection.limits_s = [], []
    monkeypatch.setattr(calls, "EtcdConnection", Connection)


def joined(url: str) -> ClusterMembers:
    """The members of a cluster that the client has joined already."""
    members = ClusterMembers(target_at(url))
    members.current, members.cluster.id = 0, 1
    return members


def answer(etcd: Any) -> Any:
    return etcd.exchange([WRITE], time.monotonic() + PATIENCE_S)[0]


def test_after_a_member_failed_its_idle_connections_are_closed_and_another_member_is_used() -> None:
    etcd = EtcdCalls(joined("etcd://a,b"))
    assert [answer(etcd), answer(etcd)] == [0, 0]
    etcd.members.failed(0, "a watch broke")
    assert [answer(etcd), answer(etcd)] == [1, 1]
    assert [connection.closed for connection in Connection.opened] == [True, False]


def test_a_connection_that_was_in_use_when_its_member_failed_is_not_used_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    etcd = EtcdCalls(joined("etcd://a,b"))
    exchange = Connection.exchange

    def interrupted(self: Connection, requests: Sequence[Any], *timeouts_s: float) -> list[Any]:
        etcd.members.failed(0, "a watch broke")
        return exchange(self, requests, *timeouts_s)

    answer(etcd)
    with monkeypatch.context() as patched:
        patched.setattr(Connection, "exchange", interrupted)
        assert answer(etcd) == 0
    assert answer(etcd) == 1
    assert Connection.opened[0].closed


def test_connecting_to_each_member_leaves_time_for_the_others() -> None:
    etcd = EtcdCalls(joined("etcd://down1,down2,c"))
    assert answer(etcd) == 2
    assert Connection.limits_s == pytest.approx([PATIENCE_S / 3, PATIENCE_S / 2, PATIENCE_S], rel=0.001)


def test_an_error_names_all_members_that_failed() -> None:
    etcd = EtcdCalls(joined("etcd://down1,down2"))
    assert str(answer(etcd)) == "no connection to down1:2379; no connection to down2:2379"


# -- members that are up and cannot serve


def refusal(status: int, message: str, wrote: bool = True) -> Any:
    return refused(status, message, target_at("etcd://a,b"), "etcd at a", wrote)


def answers(monkeypatch: pytest.MonkeyPatch, first: Any) -> None:
    """Have the first member answer all requests but those of the handshake with ``first``."""
    exchange = Connection.exchange

    def exchanged(self: Connection, requests: Sequence[Any], *timeouts_s: float) -> list[Any]:
        replies = exchange(self, requests, *timeouts_s)
        return [first if reply == 0 else reply for reply in replies]

    monkeypatch.setattr(Connection, "exchange", exchanged)


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (9, "etcdserver: rpc not supported for learner"),
        (9, "etcdserver: not capable"),
        (8, "etcdserver: too many requests"),
        (14, "etcdserver: no leader"),
        (1429, "HTTP status 429"),
    ],
)
def test_a_member_that_cannot_serve_is_passed_over_in_the_same_call(
    status: int, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers(monkeypatch, refusal(status, message))
    etcd = EtcdCalls(joined("etcd://a,b"))
    assert [answer(etcd), answer(etcd)] == [1, 1]


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (14, "etcdserver: server stopped"),
        (14, "etcdserver: request timed out"),
        (1502, "HTTP status 502"),
        (1503, "HTTP status 503"),
        (1504, "HTTP status 504"),
    ],
)
def test_a_write_that_may_have_landed_is_not_repeated_there_and_the_next_goes_elsewhere(
    status: int, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert isinstance(refusal(status, message, wrote=False), Unavailable)
    answers(monkeypatch, refusal(status, message))
    etcd = EtcdCalls(joined("etcd://a,b"))
    assert isinstance(answer(etcd), OutcomeUnknown)
    assert answer(etcd) == 1


# -- logins


def test_an_election_costs_no_login(monkeypatch: pytest.MonkeyPatch) -> None:
    answers(monkeypatch, refusal(14, "etcdserver: no leader"))
    members = joined("etcd://ann:pw@a")
    members.login = b"kept"
    etcd = EtcdCalls(members)
    assert all(isinstance(answer(etcd), Unavailable) for _ in range(9))
    assert (members.login, len(Connection.opened)) == (b"kept", 1)


def test_a_version_that_only_administrators_may_read_is_new_enough(monkeypatch: pytest.MonkeyPatch) -> None:
    exchange = Connection.exchange

    def exchanged(self: Connection, requests: Sequence[Any], *timeouts_s: float) -> list[Any]:
        if requests[0] is VERSION:
            return [refusal(7, "etcdserver: permission denied", wrote=False)]
        return exchange(self, requests, *timeouts_s)

    monkeypatch.setattr(Connection, "exchange", exchanged)
    assert answer(EtcdCalls(joined("etcd://a"))) == 0


@pytest.mark.parametrize("message", ["etcdserver: invalid auth token", "etcdserver: revision of auth store is old"])
def test_one_thread_logs_in_again_for_all(message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A login costs etcd a tenth of a second of processor time."""
    threads = 8
    all_refused, logins = threading.Barrier(threads), []

    def exchanged(self: Connection, requests: Sequence[Any], *timeouts_s: float) -> list[Any]:
        if requests[0] in HANDSHAKE:
            return [HANDSHAKE[requests[0]]]
        if requests[0] is not WRITE:
            logins.append(self)
            time.sleep(0.05)  # so that the other threads meet a login that is under way
            return [b"login %d" % len(logins)]
        if members.login == b"login 1":
            all_refused.wait(60)
            return [refusal(16, message)]
        return ["served"]

    monkeypatch.setattr(Connection, "exchange", exchanged)
    members = joined("etcd://ann:pw@a")
    etcd, served = EtcdCalls(members), []
    members.login = b"login 1"
    logins.append(None)
    clients = [threading.Thread(target=lambda: served.append(answer(etcd))) for _ in range(threads)]
    for client in clients:
        client.start()
    for client in clients:
        client.join(60)
    assert served == ["served"] * threads
    assert len(logins) == 2
