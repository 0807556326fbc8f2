"""The contract of spare tokens. An engine that has none must still treat a shared claim as a plain one."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

import pytest

from ...contract import MOST_SPARE_TOKENS
from ...model import ClaimStatus, Fence, SharedClaim, State, Turnstile
from .seats import Seat
from .turnstiles import MUTEX, RW

_FOLLOWERS = 3


def _enter(seat: Seat, turnstile: Turnstile, id: str, *, is_shared: bool = True, nowait: bool = False) -> ClaimStatus:
    claim = seat.claim(id, turnstile.capacity)
    if is_shared:
        claim = SharedClaim(*claim)
        claim.followers = _FOLLOWERS
    return seat.enter(turnstile, claim, nowait)


def _check_apart(statuses: list[ClaimStatus]) -> None:
    """Check that each claim's tokens are all above those of the claim before it."""
    assert all(0 <= status.spare <= MOST_SPARE_TOKENS and status.spare < status.token for status in statuses)
    for earlier, later in pairwise(statuses):
        assert earlier.token < later.token - later.spare, f"{later} overlaps {earlier}"


@pytest.mark.queue
@pytest.mark.parametrize("turnstile", [MUTEX, RW], ids=["lock", "writer"])
def test_only_the_enter_that_creates_a_shared_claim_counts_spare_tokens(seat: Seat, turnstile: Turnstile) -> None:
    holder = _enter(seat, turnstile, "holder", is_shared=False)
    waiter = _enter(seat, turnstile, "waiter")
    assert (holder.spare, waiter.state) == (0, State.WAITING)
    assert bool(waiter.spare) == bool(seat.engine.capabilities.spare_tokens)
    _check_apart([holder, waiter])

    repeated = _enter(seat, turnstile, "waiter")
    renewed = seat.renew(turnstile, SharedClaim(*seat.claim("waiter", turnstile.capacity)))
    assert (repeated.token, repeated.spare) == (renewed.token, renewed.spare) == (waiter.token, 0)
    assert _enter(seat, turnstile, "try", nowait=True) == ClaimStatus(State.BUSY)
    assert [claim.token for claim in seat.look(turnstile).claims] == [holder.token, waiter.token]


@pytest.mark.parametrize("nowait", [False, True], ids=["wait", "try"])
def test_a_lock_that_is_taken_again_has_spare_tokens_again(seat: Seat, nowait: bool) -> None:
    statuses: list[ClaimStatus] = []
    for id in "abc":
        statuses.append(_enter(seat, MUTEX, id, nowait=nowait))
        assert statuses[-1].state is State.ADMITTED
        assert seat.leave(MUTEX, id)
    _check_apart(statuses)
    assert {bool(status.spare) for status in statuses[1:]} == {bool(seat.engine.capabilities.spare_tokens)}


@pytest.mark.queue
@pytest.mark.parametrize("turnstile", [MUTEX, RW], ids=["lock", "writer"])
def test_spare_tokens_overlap_no_others_while_clients_race(seats: Callable[..., Seat], turnstile: Turnstile) -> None:
    racers = [seats() for _ in range(3)]
    rounds = 30 if racers[0].engine.capabilities.spare_tokens else 2

    def race(number: int) -> list[ClaimStatus]:
        statuses: list[ClaimStatus] = []
        for round in range(rounds):
            id = f"{number}-{round}"
            statuses.append(_enter(racers[number], turnstile, id, is_shared=(number + round) % 3 > 0))
            racers[number].leave(turnstile, id)
        return statuses

    with ThreadPoolExecutor(len(racers)) as pool:
        statuses = [status for some in pool.map(race, range(len(racers))) for status in some]
    _check_apart(sorted(statuses, key=lambda status: status.token))


def test_the_holders_of_one_claim_fence_each_other_by_their_spare_tokens(seat: Seat) -> None:
    before = _enter(seat, MUTEX, "before")
    assert seat.open("c", Fence(MUTEX.address, before.token, "before", 1)).accepted
    seat.leave(MUTEX, "before")
    status = _enter(seat, MUTEX, "shared")
    tokens = sorted({status.token - status.spare, status.token - status.spare // 2, status.token})
    fences = [Fence(MUTEX.address, token, "shared", 1) for token in tokens]
    for number, fence in enumerate(fences):
        opened = seat.open("c", fence)
        assert (opened.accepted, opened.token) == (True, fence.token)
        for earlier in fences[:number]:
            assert not seat.open("c", earlier._replace(opening=2)).accepted
            assert not seat.put("c", earlier, opened.version, "late", b"stale").accepted
        assert seat.put("c", fence, opened.version, "put", b"%d" % fence.token).accepted
    assert seat.read("c").value == b"%d" % status.token
