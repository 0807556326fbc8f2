"""A session never has more ephemeral znodes than its limit, and refuses a claim only if it is full of claims."""

import contextlib
from collections.abc import Callable

import pytest

from holdfast import HoldfastError, Misuse, OutcomeUnknown
from holdfast.engines.zookeeper import ephemerals
from holdfast.engines.zookeeper.requests import NoAuthError
from holdfast.model import State, Turnstile, WaitedClaim
from tests.support.zookeeper_rig import BROKEN, Keeper

ROOM = 10
"""How many of the claims below fit into a session."""
LIMIT = ROOM * ephemerals.size_of("/holdfast/n:/t/lock:000/1c!1!1!-!000!0000000000")


@pytest.fixture(autouse=True)
def small_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ephemerals, "MAX_BYTES", LIMIT)


def turn_to(number: int, *clients: Keeper) -> str:
    """Have the clients use the lock with this number, and return an id for a claim."""
    for client in clients:
        client.turnstile = Turnstile("lock", f"{number:03d}", 1)
    return f"{number:03d}"


def kept_bytes(me: Keeper) -> int:
    me.server.settle()
    return sum(4 + len(path) for path, node in me.server.nodes.items() if node.ephemeralOwner == me.state.session_id)


def fill(me: Keeper) -> int:
    """Take locks until one is refused, and return how many were granted."""
    for granted in range(2 * ROOM):
        try:
            me.enter(turn_to(900 + granted, me))
        except Misuse:
            return granted
        assert kept_bytes(me) <= LIMIT
    raise AssertionError("no lock was refused")


def fail_a_try_lock(me: Keeper, other: Keeper, id: str) -> None:
    other.enter("holder")
    assert me.enter(id, nowait=True).state is State.BUSY


def release_with_a_tombstone(me: Keeper, other: Keeper, id: str) -> None:
    me.enter(id)
    assert me.leave(id, tombstone=True)


def lose_the_reply_to_a_tombstone(me: Keeper, other: Keeper, id: str) -> None:
    me.enter(id)
    me.lose_reply("Transaction")
    with pytest.raises(OutcomeUnknown):
        me.leave(id, tombstone=True)
    assert me.leave(id, tombstone=True)


def withdraw_an_unanswered_claim(me: Keeper, other: Keeper, id: str) -> None:
    me.lose_reply("Create2")
    with pytest.raises(OutcomeUnknown):
        me.enter(id)
    assert me.leave(id, tombstone=True)


def be_denied(me: Keeper, other: Keeper, id: str) -> None:
    me.on("Create2", NoAuthError())
    with pytest.raises(Misuse, match="denies"):
        me.enter(id)


def evict(me: Keeper, other: Keeper, id: str) -> None:
    other.enter(id)
    assert me.leave(id, tombstone=True)
    assert id not in me.stored


def be_evicted_after_a_wait(me: Keeper, other: Keeper, id: str) -> None:
    me.enter(id)
    claim = WaitedClaim(*me.claim(id))
    claim.waited_s = 3.0
    for _ in range(2):
        me.run(me.operations.renew([(me.turnstile, claim)]))
        me.server.settle()
    assert me.stored == [id, ""]
    other.leave(id)
    assert me.renew(id).state is State.GONE


@pytest.mark.parametrize(
    "use",
    [
        fail_a_try_lock,
        release_with_a_tombstone,
        lose_the_reply_to_a_tombstone,
        withdraw_an_unanswered_claim,
        be_denied,
        evict,
        be_evicted_after_a_wait,
    ],
)
def test_what_earlier_calls_left_neither_exceeds_the_limit_nor_costs_a_lock(
    me: Keeper, other: Keeper, use: Callable[[Keeper, Keeper, str], None]
) -> None:
    for number in range(4 * ROOM):
        other.state.ephemerals.clear()
        use(me, other, turn_to(number, me, other))
        assert kept_bytes(me) <= LIMIT
    assert fill(me) == ROOM


def test_claims_of_unknown_outcome_count(me: Keeper) -> None:
    for number in range(3):
        me.lose_reply("Create2")
        with pytest.raises(OutcomeUnknown):
            me.enter(turn_to(number, me))
    assert fill(me) == ROOM - 3


def test_a_note_counts_until_its_deletion_is_confirmed(me: Keeper, other: Keeper) -> None:
    fail_a_try_lock(me, other, turn_to(0, me, other))
    me.on("Delete", BROKEN)
    with contextlib.suppress(HoldfastError):
        fill(me)
    assert fill(me) == ROOM


@pytest.mark.parametrize("tombstone", [False, True])
def test_a_full_session_releases_evicts_and_tries_locks(me: Keeper, other: Keeper, tombstone: bool) -> None:
    fill(me)
    assert not me.leave("refused", tombstone=tombstone)
    fail_a_try_lock(me, other, turn_to(0, me, other))
    evict(me, other, turn_to(1, me, other))
    assert kept_bytes(me) == LIMIT
    assert me.leave(turn_to(900, me), tombstone=tombstone)
    assert me.enter(turn_to(2, me)).state is State.ADMITTED


def test_a_new_session_has_all_its_room(me: Keeper) -> None:
    fill(me)
    me.state.end_session()
    me.state.session_id = next(me.server.ids)
    assert me.enter(turn_to(0, me)).state is State.ADMITTED
