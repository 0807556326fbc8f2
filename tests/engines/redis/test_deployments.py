"""URLs of Sentinel and cluster deployments, and how the slots of a cluster are used."""

import contextlib
from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast._transport.redis.protocol import ErrorReply, ScriptCall, bulk
from holdfast.engines import engine_for
from holdfast.engines.redis.deployments import (
    ClusterAddresses,
    ReplicaAcks,
    SentinelAddresses,
    deployment_at,
    split_acks,
)
from holdfast.engines.redis.slots import CLUSTER_SLOTS, SlotMap, load_slots, route, slot_of
from holdfast.errors import Misuse, Unavailable

A, B, C = ("a", 1), ("b", 2), ("c", 3)


def test_a_sentinel_url_names_hosts_service_database_and_logins() -> None:
    url = "redis+sentinel://app:p%40ss@h1,h2:7,[::1]:8/main/3?sentinel_password=other&socket_timeout=4"
    place = deployment_at(url, asynchronous=False)
    assert isinstance(place, SentinelAddresses)
    assert [one.where for one in place.sentinels] == ["h1:26379", "h2:7", "::1:8"]
    assert (place.service, place.primary.options["db"]) == ("main", 3)
    assert (place.primary.options["username"], place.primary.options["password"]) == ("app", "p@ss")
    assert {one.options["password"] for one in place.sentinels} == {"other"}
    assert place.primary.options["socket_timeout"] == 4
    assert not {"p@ss", "other"} & set(place.identity.split(":"))


@pytest.mark.parametrize("scheme", ["rediss", "valkeys"])
@pytest.mark.parametrize("asynchronous", [False, True])
def test_tls_is_asked_for_by_the_scheme(scheme: str, asynchronous: bool) -> None:
    sentinels = deployment_at(f"{scheme}+sentinel://h/main", asynchronous)
    cluster = deployment_at(f"{scheme}+cluster://h", asynchronous)
    assert isinstance(sentinels, SentinelAddresses)
    assert isinstance(cluster, ClusterAddresses)
    targets = (sentinels.primary, sentinels.sentinels[0], cluster.node)
    assert {target.connection_class.__name__ for target in targets} == {"SSLConnection"}


@pytest.mark.parametrize(
    ("url", "says"),
    [
        ("redis+sentinel://h1,h2", "names no service"),
        ("redis+sentinel://h1/main/one", "database must be a number"),
        ("redis+sentinel://h1/main/1?db=2", "names two databases"),
        ("redis+cluster://h1?db=one", "database must be a number"),
        ("redis+quorum://h1,h2,h3/db1", "database must be a number"),
        ("redis://h1/db1", "database must be a number, not 'db1'; write it as in redis://host:6379/1"),
        ("redis:///h1", "database must be a number"),
        ("redis://h1/1/2", "database must be a number"),
        ("redis://h1?db=", "database must be a number"),
        ("redis://h1/1?db=2", "names two databases"),
        ("redis://h1?db", "has no value"),
        ("redis://h1?db=1&db=2", "two values for the option 'db'"),
        ("redis://h1?host=h2", "two values for its host"),
        ("redis://h1?DB=1", "DB"),
        ("redis://h1:0", "port 0"),
        ("redis://h1,h2", "takes one host"),
        ("redis://h1&db=1", "takes one host"),
        ("unix://run/redis.sock", "absolute path"),
        ("unix:///run/redis.sock?db=db1", "database must be a number"),
        ("redis+sentinel://h1,:9/main", "hosts"),
        ("redis+cluster://h1:port", "hosts"),
        ("redis+cluster://h1/one", "database must be a number"),
        ("redis+cluster://h1?no_such_option=1", "it has no option no_such_option$"),
        ("redis+cluster://h1?ssl_cert_reqs=none", "for TLS, write rediss in place of redis"),
        ("redis+cluster://h1?ssl=true", "for TLS, write rediss in place of redis"),
        ("rediss+cluster://h1?ssl=true", "it has no option ssl$"),
        ("rediss+cluster://h1?ssl_cert_reqs=CERT_MAYBE", "must be required, optional or none"),
        ("redis://h1?wait_replicas=-1", "wait_replicas"),
        ("redis+sentinel://h1/service?wait_replicas=all", "a whole number or strict"),
        ("redis://h1?wait_replicas=strict", "strict needs a redis.sentinel:// URL: this URL names one server"),
        ("unix:///run/redis.sock?wait_replicas=strict", "strict needs a redis.sentinel:// URL"),
        ("redis+cluster://h1,h2?wait_replicas=strict", "strict needs a redis.sentinel:// URL: in a cluster"),
        ("redis://h1?wait_replicas=1&wait_timeout_s=soon", "wait_timeout_s"),
    ],
)
def test_a_url_that_cannot_be_read_says_why(url: str, says: str) -> None:
    with pytest.raises(Misuse, match=says):
        engine_for(url)


@pytest.mark.parametrize("url", ["redis://:12/3@h", "redis://:12?3@h", "redis://u:12#3@h", "redis://:12/3?@h"])
def test_a_password_that_looks_like_a_port_leads_to_no_other_server(url: str) -> None:
    with pytest.raises(Misuse, match="in a password"):
        engine_for(url)


def test_the_options_for_replicas_are_removed_from_the_url() -> None:
    assert split_acks("redis://h/1?a=b&wait_replicas=2&wait_timeout_s=0.5") == ("redis://h/1?a=b", ReplicaAcks(2, 0.5))
    assert split_acks("redis+sentinel://h/s?wait_replicas=strict")[1] == ReplicaAcks(1, 1.0, is_strict=True)
    assert split_acks("redis://h/1") == ("redis://h/1", None)


def call(name: str) -> ScriptCall:
    return ScriptCall(None, 1, bulk("1") + bulk(f"holdfast:{{{name}}}:h"))  # type: ignore[arg-type]


def test_slots_are_those_that_redis_computes() -> None:
    assert slot_of(call("123456789")) == 0x31C3  # the specification's own example
    assert slot_of(call("foo")) == 12182


def loaded(*owners: Any) -> SlotMap:
    """A map on which each node has as many slots."""
    slots = SlotMap(ClusterAddresses((A,), None, ""))  # type: ignore[arg-type]
    share = 16384 // len(owners)
    slots.load([[n * share, (n + 1) * share - 1, [host.encode(), port]] for n, (host, port) in enumerate(owners)], A)
    return slots


def test_a_redirection_is_followed_and_remembered() -> None:
    slots, body = loaded(B, A), call("foo")
    operation = route(slots, [body])
    assert [batch.node for batch in next(operation)] == [A]
    assert [batch.node for batch in operation.send([[ErrorReply("MOVED 12182 b:2")]])] == [B]
    with pytest.raises(StopIteration) as done:
        operation.send([[7]])
    assert done.value.value == [7]
    assert slots.owner(12182) == B


def test_a_redirection_to_a_node_that_was_no_primary_reloads_the_whole_map() -> None:
    operation = route(loaded(A), [call("foo")])
    next(operation)
    (batch,) = operation.send([[ErrorReply("MOVED 12182 b:2")]])
    assert batch.bodies == [CLUSTER_SLOTS]


def load(slots: SlotMap, maps: dict[Any, Any]) -> list[Any]:
    """Load the map from nodes that give these replies to CLUSTER SLOTS. Return the nodes that were asked."""
    asked = []
    operation = load_slots(slots)
    with contextlib.suppress(StopIteration):
        (batch,) = next(operation)
        while True:
            asked.append(batch.node)
            (batch,) = operation.send([[maps[batch.node]]])
    return asked


def test_a_node_that_knows_no_owner_for_some_slots_is_passed_over() -> None:
    """It was reset, or has only just joined."""
    slots = SlotMap(ClusterAddresses((A, B, C), None, ""))  # type: ignore[arg-type]
    maps = {A: [], B: [[0, 99, [b"b", 2]]], C: [[0, 16383, [b"c", 3]]]}
    assert load(slots, maps) == [A, B, C]
    assert slots.owner(12182) == C


def test_slots_without_an_owner_anywhere_do_not_hide_the_others() -> None:
    slots = SlotMap(ClusterAddresses((A, B, C), None, ""))  # type: ignore[arg-type]
    load(slots, {A: [], B: [[0, 16000, [b"b", 2]]], C: [[0, 99, [b"c", 3]]]})
    assert slots.owner(12182) == B
    with pytest.raises(Unavailable, match="serves hash slot 16001"):
        slots.owner(16001)


@pytest.mark.parametrize(
    "trouble", [ErrorReply("LOADING Redis is loading"), ErrorReply("CLUSTERDOWN"), Unavailable("")]
)
def test_a_node_that_does_not_serve_is_asked_last_where_its_slots_are_now(trouble: Any) -> None:
    """Its own map may be as old as its data."""
    slots = loaded(A, B, C)
    operation = route(slots, [call("foo")])
    (batch,) = next(operation)
    with contextlib.suppress(StopIteration):
        operation.send([[trouble]])
    assert slots.stale
    assert slots.known_nodes()[-1] == batch.node


def test_a_cluster_may_have_several_databases() -> None:
    """As Valkey 9 allows. Other servers refuse the number when a client connects."""
    second, first = (deployment_at(f"valkey+cluster://h1,h2{path}", asynchronous=False) for path in ("/2", ""))
    assert isinstance(second, ClusterAddresses)
    assert isinstance(first, ClusterAddresses)
    assert (second.node.options["db"], first.node.options["db"]) == (2, 0)
    assert second.identity != first.identity


@pytest.mark.parametrize("address", [":7", "?:7"])
def test_a_redirection_without_a_host_stays_on_the_host(address: str) -> None:
    operation = route(loaded(("a", 7), A), [call("foo")])
    next(operation)
    assert [batch.node for batch in operation.send([[ErrorReply(f"MOVED 12182 {address}")]])] == [("a", 7)]


def test_a_redirection_to_the_same_address_is_followed_over_a_new_connection() -> None:
    """Several servers share one name, as behind a load balancer."""
    operation = route(loaded(B, A), [call("foo")])
    (first,) = next(operation)
    (second,) = operation.send([[ErrorReply("MOVED 12182 a:1")]])
    (third,) = operation.send([[ErrorReply("MOVED 12182 b:2")]])
    assert [(one.node, one.reconnects) for one in (first, second, third)] == [(A, False), (A, True), (B, False)]


def test_redirections_without_end_are_unavailable() -> None:
    operation = route(loaded(B, A), [call("foo")])
    next(operation)
    for _ in range(4):
        operation.send([[ErrorReply("MOVED 12182 b:2")]])
    with pytest.raises(StopIteration) as done:
        operation.send([[ErrorReply("MOVED 12182 b:2")]])
    (reply,) = done.value.value
    assert isinstance(reply, Unavailable)
    assert "keeps moving the hash slot" in str(reply)


def test_a_batch_is_split_by_node_and_its_replies_come_back_in_order() -> None:
    bodies = [call(name) for name in ("foo", "bar", "foo", "123456789")]
    operation = route(loaded(A, B, C), bodies)
    batches = next(operation)
    assert sum(len(batch.bodies) for batch in batches) == 4
    with pytest.raises(StopIteration) as done:
        operation.send([[slot_of(body) for body in batch.bodies] for batch in batches])
    assert done.value.value == [slot_of(body) for body in bodies]


def test_the_slots_of_a_node_are_collected_again_only_if_the_map_has_changed() -> None:
    slots = SlotMap(ClusterAddresses((A,), None, ""))  # type: ignore[arg-type]
    node = [A[0].encode(), A[1]]
    slots.load([[0, 2, node]], A)
    collected = slots.slots_of(A)
    slots.load([[0, 2, node]], A)
    assert slots.slots_of(A) is collected
    slots.load([[1, 2, node]], A)
    assert slots.slots_of(A) == {1, 2}
