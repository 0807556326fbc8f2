"""Each condition of the proof for ``wait_replicas=strict``, and which acknowledgements count. Without servers."""

from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast._transport.operations import run
from holdfast._transport.redis.protocol import ErrorReply, pack, to_resend, wait_command
from holdfast._transport.redis.target import target_at
from holdfast.continuity import Continuity
from holdfast.engines.redis.keys import RedisKeys
from holdfast.engines.redis.marker import Markers, Place
from holdfast.engines.redis.marker_scripts import KEPT_S, TOUCH
from holdfast.engines.redis.marker_sighting import Sighting
from holdfast.engines.redis.queries import Query
from holdfast.engines.redis.roll import ListedServer, Roll, RollKeeper, roll_in
from holdfast.engines.redis.succession import has_all_acknowledged
from holdfast.errors import OutcomeUnknown, Unavailable

NOW = 10**9
KEPT_MS = KEPT_S * 1000
OLD, SUCCESSOR, OTHER, NEW = (f"10.0.0.{number}:6379" for number in range(1, 5))

FOUND = Sighting(
    now=NOW,
    born=1,
    promoted=NOW,
    run=b"b",
    former=b"1",
    heir=b"%d a 1 0" % NOW,
    lax=NOW - KEPT_MS,
    roll=f"{OLD} {SUCCESSOR}=b {OTHER}=c".encode(),
    rolled=NOW - 5000,
)
"""The marker on the process b, which has taken over the history 1 from the process a."""


def listing_of(*addresses: str) -> dict[str, ListedServer]:
    return {where: ListedServer(target_at(f"redis://{where}", False), b"e", True) for where in addresses}


def info_of(process: str, role: str, history: int = 2, former: int = 1, former_offset: int = 100) -> list[Any]:
    replication = f"role:{role}\nmaster_replid:{history}\nmaster_replid2:{former}\nsecond_repl_offset:{former_offset}"
    return [f"run_id:{process}\n".encode(), f"{replication}\nmaster_repl_offset:200".encode()]


SILENT = [Unavailable("down")] * 2


def proves(found: Sighting = FOUND, listed: Any = (OLD, OTHER), other: Any = None, successor: Any = None) -> bool:
    def answer(query: Query) -> list[Any]:
        if query.server is None:
            return successor or info_of("b", "master")
        assert query.server.where == OTHER  # the former primary may hang
        return other or info_of("c", "slave", former_offset=90)

    return run(has_all_acknowledged(found, listed and listing_of(*listed)), answer)


def test_a_replica_that_has_continued_proves_the_promotion() -> None:
    assert proves()
    assert proves(other=info_of("c", "slave"))


NO_PROOF: dict[str, dict[str, Any]] = {
    "no roll": {"found": FOUND._replace(roll=b"")},
    "too few Sentinels answer": {"listed": None},
    "a client without the option": {"found": FOUND._replace(lax=NOW - KEPT_MS + 1)},
    "a primary in between": {"found": FOUND._replace(heir=b"%d a 3 0" % NOW)},
    "the successor has restarted": {"found": FOUND._replace(run=b"d")},
    "the successor has written the roll": {"found": FOUND._replace(roll=f"{SUCCESSOR} {OTHER}=c".encode())},
    "a new replica": {"listed": (OLD, OTHER, NEW)},
    "a new replica, and the former primary is forgotten": {"listed": (OTHER, NEW)},
    "the replica is forgotten": {"listed": (OLD,)},
    "the replica's process was unknown": {"found": FOUND._replace(roll=f"{OLD} {SUCCESSOR}=b {OTHER}=".encode())},
    "the successor is silent": {"successor": SILENT},
    "the replica is silent": {"other": SILENT},
    "the replica has restarted": {"other": info_of("d", "slave")},
    "the replica has loaded a copy": {"other": info_of("c", "slave", former=0, former_offset=-1)},
    "the replica follows the former primary": {"other": info_of("c", "slave", history=1, former=0)},
    "the replica was promoted too": {"other": info_of("c", "master", history=3)},
}


@pytest.mark.parametrize("case", NO_PROOF)
def test_anything_else_is_no_proof(case: str) -> None:
    assert not proves(**NO_PROOF[case])


def keeper_after(found: Sighting, *, is_strict: bool = True) -> RollKeeper:
    keeper = RollKeeper(Markers(RedisKeys("", False), Continuity(), is_strict=is_strict))
    keeper.see(found)
    return keeper


def role_with(*addresses: str) -> list[Any]:
    return [b"master", 200, [[*where.encode().rsplit(b":", 1), b"200"] for where in addresses]]


@pytest.mark.parametrize(
    ("role", "acknowledged", "counted"),
    [
        (role_with(SUCCESSOR, OTHER), 2, 1),
        (role_with(OLD), 1, 1),
        (role_with(NEW), 1, 0),
        (role_with(SUCCESSOR, OTHER, NEW), 1, 0),
        (role_with(SUCCESSOR, OTHER, NEW), 3, 2),
        (role_with("b.example:6379", "c.example:6379"), 1, 1),
        (role_with("b.example:6379", "c.example:6379", "d.example:6379"), 1, 0),
        (ErrorReply("NOPERM"), 2, 0),
    ],
)
def test_only_replicas_on_the_roll_acknowledge(role: Any, acknowledged: int, counted: int) -> None:
    bodies = [pack("PING"), wait_command(1, 1.0)]
    assert keeper_after(FOUND).discount(bodies, [b"PONG", 1], acknowledged, role) == [b"PONG", counted]


def test_the_replicas_are_listed_again_after_a_wait_that_is_resent() -> None:
    script = Markers(RedisKeys("", False), Continuity()).call(TOUCH, None)
    bodies = [script, wait_command(1, 1.0), pack("ROLE")]
    assert list(to_resend(bodies, [ErrorReply("NOSCRIPT"), 0, role_with()])) == [0, 1, 2]
    assert not to_resend(bodies, [1, 0, role_with()])


def test_the_roll_is_not_written_while_a_proof_may_need_the_inherited_one() -> None:
    keeper = keeper_after(FOUND)
    intact = FOUND._replace(intact=NOW)
    assert not keeper.is_due(FOUND)
    assert keeper.is_due(intact)
    assert keeper.is_due(FOUND._replace(now=NOW + 15_000))
    assert not keeper.is_due(intact._replace(rolled=NOW - 4999))
    assert not keeper_after(intact, is_strict=False).is_due(intact)


def test_the_roll_has_only_replicas_that_most_sentinels_know_and_is_never_emptied() -> None:
    keeper = keeper_after(FOUND)
    hardly_known = {NEW: listing_of(NEW)[NEW]._replace(is_known_to_majority=False)}
    for listing in (None, {}, hardly_known):
        run(keeper.write(Place(SUCCESSOR), FOUND, listing), lambda query: [1])
        assert keeper.roll == roll_in(FOUND)
    run(keeper.write(Place(SUCCESSOR), FOUND, listing_of(OTHER) | hardly_known), lambda query: [1])
    assert keeper.roll == Roll(SUCCESSOR, {OTHER: b"e"})


def test_a_client_without_the_option_announces_itself_once_to_each_primary_of_strict_clients() -> None:
    assert not keeper_after(FOUND).must_announce
    assert not keeper_after(FOUND._replace(roll=b""), is_strict=False).must_announce
    assert not keeper_after(FOUND._replace(rolled=NOW - KEPT_MS), is_strict=False).must_announce
    keeper = keeper_after(FOUND, is_strict=False)
    for replies in ([1, 0, role_with(OTHER)], [1, 1, role_with(NEW)], [ErrorReply("READONLY"), 1, role_with(OTHER)]):
        assert isinstance(run(keeper.announce(OLD), lambda query, replies=replies: replies), OutcomeUnknown)
        assert keeper.must_announce
    assert run(keeper.announce(OLD), lambda query: [1, 1, role_with(OTHER)]) is None
    keeper.see(FOUND)
    assert not keeper.must_announce
    keeper.see(FOUND._replace(run=b"c"))
    assert keeper.must_announce
