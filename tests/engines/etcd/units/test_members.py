"""Which cluster a client joins, which member gets a request, and which replies count."""

import contextlib
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.engines.etcd.cluster import JoinedCluster
from holdfast.engines.etcd.errors import (
    NO_REPLY,
    EtcdFull,
    LoginExpired,
    MemberRefused,
    MemberUnsure,
    NotJoined,
    PermissionDenied,
)
from holdfast.engines.etcd.members import ClusterMembers, MemberAttempts
from holdfast.engines.etcd.replies import ResponseHeader, TxnResponse
from holdfast.engines.etcd.requests import MEMBERS, PING, VERSION, EtcdRequest, authenticate, txn
from holdfast.errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported

READ = txn([], [], reads=True)
WRITE = txn([], [])


def members_of(count: int = 3, user: str = "") -> ClusterMembers:
    """Return members that are never connected to."""
    target = Mock(hosts=[("127.0.0.1", port + 1) for port in range(count)], user=user)
    target.credentials.current = (user, "password")
    return ClusterMembers(target)


def reply_at(revision: int, term: int = 5, cluster: int = 7) -> TxnResponse:
    return TxnResponse(True, [], ResponseHeader(revision, term, cluster))


@pytest.mark.parametrize(
    ("votes", "joined", "losses"),
    [
        ([(0, 7, 4, 0), (1, 7, 4, 1)], None, 0),
        ([(0, 7, 1, 0), (1, 7, 1, 1), (2, 7, 1, 2), (3, 7, 1, 3)], 7, 0),
        ([(0, 7, 2, 1), (0, 7, 2, 4)], None, 0),
        ([(0, 7, 2, 1), (0, 7, 2, 5)], 7, 0),
        ([(0, 7, 1, 1), (0, 7, 1, 5)], None, 0),
        ([(0, 7, 2, 1), (1, 8, 1, 2), (0, 7, 2, 5)], None, 0),
        ([(0, 7, 2, 0), (1, 7, 2, 1), (0, 7, 2, 4), (0, 8, 2, 8), (0, 8, 2, 12)], 8, 1),
    ],
)
def test_a_cluster_is_joined_by_a_majority_or_after_a_round_without_opposition(
    votes: list[Any], joined: int | None, losses: int
) -> None:
    cluster = JoinedCluster(4, continuity := Mock())
    for vote in votes:
        cluster.vote(*vote)
    assert (cluster.id, cluster.life, continuity.lost.call_count) == (joined, losses, losses)
    assert continuity.saw.called == bool(joined)


@pytest.mark.parametrize(
    ("sent", "reply", "error", "latest"),
    [
        (WRITE, reply_at(10), None, (10, 5)),
        (WRITE, reply_at(11, cluster=0), None, (11, 5)),
        (READ, reply_at(10, 6), None, (10, 6)),
        (READ, reply_at(10, 4), None, (10, 5)),
        (PING, reply_at(9), None, (10, 5)),
        (READ, reply_at(9), Unavailable, (0, 0)),
        (WRITE, reply_at(11, 4), OutcomeUnknown, (0, 0)),
        (READ, reply_at(11, cluster=8), OutcomeUnknown, (10, 5)),
    ],
)
def test_a_reply_from_an_earlier_state_or_another_cluster_does_not_count(
    sent: EtcdRequest, reply: TxnResponse, error: Any, latest: tuple[int, int]
) -> None:
    members = members_of(1)
    members.cluster.vote(0, 7, 1, 0)
    connection = Mock(member=0, cluster=7)
    attempts = MemberAttempts(members, 106)
    members.cluster.latest = reply_at(10).header
    attempts.timeouts_s([sent], 100)
    with pytest.raises(error) if error else contextlib.nullcontext():
        assert not attempts.should_retry(connection, [sent] * 2, [reply] * 2, 100)
    assert members.cluster.latest[:2] == latest
    assert members.cluster.life == len(members.cluster.continuity.undated()) == (latest == (0, 0))
    assert (connection.cluster is None) == (reply.header.cluster == 8)


def test_only_reads_leave_a_silent_member_after_its_share_of_the_time() -> None:
    attempts = MemberAttempts(members_of(), 106)
    assert attempts.timeouts_s([READ], 100) == (6, 2)
    assert attempts.timeouts_s([READ, WRITE], 100) == (6, 6)
    attempts.failed(0, Unavailable("down"), 102)
    assert attempts.timeouts_s([READ], 102) == (4, 2)


@pytest.mark.parametrize(
    ("errors", "now", "raised"),
    [
        ([MemberRefused], 106, MemberRefused),
        ([Unsupported] * 3, 100, Unsupported),
        ([Unsupported, MemberRefused, Unsupported], 100, Unavailable),
        ([MemberRefused, *[NotJoined] * 4], 100, Unavailable),
    ],
)
def test_each_member_is_tried_once_and_a_vote_adds_one_round(errors: list[Any], now: float, raised: type) -> None:
    members = members_of()
    members.on_switch = switched = Mock()
    attempts = MemberAttempts(members, 106)
    for error in errors[:-1]:
        failed = members.current
        attempts.failed(failed, error("failed"), now)
        members.failed(failed, "in another thread too")
    with pytest.raises(HoldfastError) as end:
        attempts.failed(members.current, errors[-1]("failed"), now)
    assert (end.type, switched.call_count) == (raised, len(errors))


@pytest.mark.parametrize(
    ("count", "sent", "error", "retries", "switches"),
    [
        (3, READ, MemberUnsure, True, True),
        (3, WRITE, MemberUnsure, False, True),
        (3, WRITE, MemberRefused, True, True),
        (1, READ, MemberRefused, False, False),
        (3, READ, EtcdFull, False, False),
    ],
)
def test_a_request_goes_to_the_next_member_only_if_repeating_it_is_safe(
    count: int, sent: EtcdRequest, error: Any, retries: bool, switches: bool
) -> None:
    members = members_of(count)
    members.on_switch = switched = Mock()
    assert (
        MemberAttempts(members, 106).should_retry(Mock(member=members.current), [sent], [error(NO_REPLY)], 100)
        == retries
    )
    assert switched.called == switches
    assert (members.stalled_at == 100) == (error is not EtcdFull)


def test_an_expired_login_is_replaced_once_and_repeats_no_write_that_was_done() -> None:
    members = members_of()
    attempts = MemberAttempts(members, 106)
    expired = LoginExpired("expired")
    members.login = b"old"
    attempts.timeouts_s([WRITE], 100)
    assert attempts.should_retry(Mock(), [WRITE], [expired], 100)
    assert members.login == b""
    members.login = b"of another thread"
    assert not attempts.should_retry(Mock(), [WRITE], [expired], 100)
    assert members.login
    assert not MemberAttempts(members, 106).should_retry(Mock(), [WRITE] * 2, [reply_at(1), expired], 100)


def test_the_login_is_dropped_only_after_a_run_of_timeouts() -> None:
    members = members_of()
    members.check_stall(Unavailable(NO_REPLY), 50)
    MemberAttempts(members, 106).should_retry(Mock(), [READ], [reply_at(1)], 51)
    for why, now, is_dropped in [
        (NO_REPLY, 100, False),
        (NO_REPLY, 102, False),
        ("reset", 103, False),
        (NO_REPLY, 103, True),
        (NO_REPLY, 104, False),
    ]:
        members.login = b"token"
        members.check_stall(Unavailable(why), now)
        assert (not members.login) == is_dropped


LOGIN = authenticate("user", "password")


@pytest.mark.parametrize(
    "dialogue",
    [
        [(MEMBERS, (7, [True])), (LOGIN, b"token"), (VERSION, "3.6.0")],
        [(MEMBERS, (0, [True])), (LOGIN, b"token"), (VERSION, PermissionDenied("no")), (PING, reply_at(1))],
        [
            (MEMBERS, (7, [True])),
            (LOGIN, Misuse("rotated")),
            (LOGIN, b"old"),
            (VERSION, LoginExpired("expired")),
            (LOGIN, b"token"),
            (VERSION, "3.6.0"),
        ],
    ],
)
def test_a_connection_is_ready_after_one_handshake(dialogue: list[Any]) -> None:
    members = members_of(1, "user")
    connection = Mock(member=0, cluster=None)
    handshake = members.handshake(connection)
    replies: Any = None
    for expected, reply in dialogue:
        assert [request.path for request in handshake.send(replies)] == [expected.path]
        assert members.cluster.continuity.is_reached == bool(replies)
        assert not members.is_ready(connection)
        replies = [reply]
    with pytest.raises(StopIteration):
        handshake.send(replies)
    assert members.is_ready(connection)
    assert list(members.handshake(connection)) == []
    of_another_cluster = Mock(member=0, cluster=8)
    assert not members.is_ready(of_another_cluster)
    assert next(members.handshake(of_another_cluster)) == [MEMBERS]
    members.login = b""
    assert not members.is_ready(connection)
