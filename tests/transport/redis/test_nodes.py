"""The checks of a Redis server that is a node of a quorum or store."""

from typing import Any

import pytest

from holdfast._transport.redis.nodes.group import ServerIdentity
from holdfast._transport.redis.nodes.handshake import identify
from holdfast._transport.redis.protocol import ErrorReply
from holdfast.errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported

INFO = b"redis_version:7.0.0\r\nredis_mode:standalone\r\nrole:master\r\nrun_id:abc\r\n"
SYNCED = [b"appendonly", b"yes", b"appendfsync", b"always", b"no-appendfsync-on-rewrite", b"no"]

BOTH = pytest.mark.parametrize("kind", ["quorum", "store"])


@BOTH
@pytest.mark.parametrize(
    ("config", "is_synced"),
    [
        (SYNCED, True),
        ([*SYNCED[:3], b"everysec", *SYNCED[4:]], False),
        ([*SYNCED[:5], b"yes"], False),
        (ErrorReply("NOPERM this user has no permissions to run the 'config|get' command"), False),
    ],
)
def test_a_server_forgets_nothing_only_if_it_says_that_it_syncs_each_write(
    kind: str, config: Any, is_synced: bool
) -> None:
    assert identify([INFO, config], "here", kind) == ServerIdentity(b"abc", is_synced)


@BOTH
@pytest.mark.parametrize(
    ("info", "config", "error", "says"),
    [
        (INFO.replace(b"7.0.0", b"4.0.9"), SYNCED, Unsupported, r"is Redis 4\.0; a {kind} needs Redis 5\.0 or newer"),
        (INFO.replace(b"standalone", b"cluster"), SYNCED, Unsupported, "runs in cluster mode; each node of a {kind}"),
        (INFO.replace(b"redis_mode:standalone", b"server_mode:cluster"), SYNCED, Unsupported, "runs in cluster mode"),
        (
            INFO.replace(b"master", b"slave"),
            SYNCED,
            Unavailable,
            "is a replica, but each Redis server in a holdfast {kind}",
        ),
        (INFO + b"loading:1\r\n", SYNCED, Unavailable, "still loading its data"),
        (
            ErrorReply("NOPERM no permissions to run the 'info' command"),
            SYNCED,
            Misuse,
            r"needs on every server of a {kind}.*\+info",
        ),
        (ErrorReply("LOADING Redis is loading the dataset in memory"), SYNCED, Unavailable, "did not answer INFO"),
        (INFO, OutcomeUnknown("no reply within 2.0 s"), Unavailable, "did not answer INFO and CONFIG GET: no reply"),
    ],
)
def test_a_server_that_can_be_no_node_is_refused_with_the_reason(
    kind: str, info: Any, config: Any, error: type[HoldfastError], says: str
) -> None:
    with pytest.raises(error, match=says.format(kind=kind)):
        identify([info, config], "here", kind)


def test_a_server_that_took_over_is_known_as_one_that_may_lack_something() -> None:
    none, id = b"0" * 40, b"1145db9d5e5d61fb7f7b8873057af6f372818b69"
    for second_id, was_replica in ((none, False), (id, True)):
        identity = identify([INFO + b"master_replid2:" + second_id, SYNCED], "here", "quorum")
        assert (identity.is_synced, identity.was_replica) == (True, was_replica)
