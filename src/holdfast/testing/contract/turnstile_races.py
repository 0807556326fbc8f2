"""The contract of turnstiles that several clients use at the same time.

After each round, the queue must agree with all that its clients were told, and must still admit each of them in turn.
"""

import functools
import time

import pytest

from ..._util.clock import monotonic
from ...model import ADMITTED, NUDGE, Signal, State, Turnstile
from .cell_races import race as race
from .raced_queue import LONG_S, RacedQueue
from .racing import TRIES, Race, Racer, RaceRound
from .seats import eventually
from .turnstiles import MUTEX, TWO


@pytest.mark.parametrize("ahead", [0, 1], ids=["first", "second"])
def test_an_enter_that_races_a_leave_gets_its_turn(race: Race, ahead: int) -> None:
    holder, other = race.racers(2)
    is_told = not ahead and other.engine.capabilities.fair and other.listen()

    def play(round: RaceRound) -> None:
        queue = RacedQueue(MUTEX, round)
        queue.fill(*[holder] * (1 + ahead))
        round.run(lambda: queue.leave(holder, "a"), lambda: queue.enter(other, "new"))
        if is_told and queue.told[queue.id("new")].status.state is State.WAITING:
            # An engine that cannot name the token in its signal nudges the waiter, which then asks for its state.
            signals = {Signal(kind, queue.id("new")) for kind in (ADMITTED, NUDGE)}
            eventually(lambda: not signals.isdisjoint(other.signals), what=f"none of {signals} has come")
        queue.check_and_empty(holder)

    race.repeat(play)


def _try_locks(queue: RacedQueue, round: RaceRound, racers: list[Racer]) -> None:
    round.run(*(functools.partial(queue.enter, racer, f"try {at}", nowait=True) for at, racer in enumerate(racers)))
    # Where replicas vote, they may all lose.
    assert queue.told or not round.capabilities.fair
    queue.check_and_empty(racers[0])


@pytest.mark.parametrize("is_new", [False, True], ids=["used", "new"])
def test_only_one_of_the_tries_that_race_for_a_free_lock_gets_it(race: Race, is_new: bool) -> None:
    racers = race.racers(2)

    def play(round: RaceRound) -> None:
        name = f"m{round.number}" if is_new else "m0"
        _try_locks(RacedQueue(Turnstile("lock", name, 1), round), round, racers)

    race.repeat(play, interrupted=1)


def test_clients_that_first_use_an_engine_at_once_share_it(race: Race) -> None:
    racers = race.racers(3, connected=False)
    race.play(lambda round: _try_locks(RacedQueue(MUTEX, round), round, racers))


@pytest.mark.queue
@pytest.mark.parametrize("is_new", [False, True], ids=["used", "new"])
def test_enters_that_race_for_the_last_permit_form_one_queue(race: Race, is_new: bool) -> None:
    racers = race.racers(3)

    def play(round: RaceRound) -> None:
        # A turnstile that announces its changes misses an engine's fast path for new names, which the tries take.
        announces = is_new and round.capabilities.groups
        semaphore = f"s{round.number}" if is_new else "s0"
        queue = RacedQueue(Turnstile("semaphore", semaphore, 2, announces=announces), round)
        enters = [functools.partial(queue.enter, racer, name) for racer, name in zip(racers, "abc", strict=True)]
        if not is_new:
            assert enters.pop()() is State.ADMITTED
        round.run(*enters)
        assert len(queue.told) == len(racers)
        queue.check_and_empty(racers[0])

    race.repeat(play, interrupted=1)


@pytest.mark.queue
@pytest.mark.parametrize("turnstile", [MUTEX, TWO], ids=["holder_and_waiter", "two_holders"])
def test_leaves_that_race_admit_the_waiter_behind_them(race: Race, turnstile: Turnstile) -> None:
    first, second = race.racers(2)

    def play(round: RaceRound) -> None:
        queue = RacedQueue(turnstile, round)
        queue.fill(first, second, first)
        round.run(lambda: queue.leave(first, "a"), lambda: queue.leave(second, "b"))
        queue.check_and_empty(first)

    race.repeat(play, interrupted=2 if turnstile is MUTEX else 1)


def test_a_look_that_races_a_leave_brings_no_claim_back(race: Race) -> None:
    holder, observer = race.racers(2)

    def play(round: RaceRound) -> None:
        queue = RacedQueue(MUTEX, round)
        queue.fill(holder)
        round.run(lambda: queue.leave(holder, "a"), lambda: observer.look(queue.turnstile))
        queue.check_and_empty(observer)

    race.repeat(play)


@pytest.mark.parametrize("operation", ["leave", "renew"])
def test_a_holder_that_races_its_eviction_leaves_the_next_holder_alone(race: Race, operation: str) -> None:
    holder, other = race.racers(2)

    def play(round: RaceRound) -> None:
        queue = RacedQueue(MUTEX, round)
        queue.fill(holder)
        claim = queue.told[queue.id("a")].claim

        def take_over() -> None:
            queue.leave(other, "a")
            queue.enter(other, "new")

        round.run(lambda: getattr(holder, operation)(queue.turnstile, claim), take_over)
        # Where replicas vote, a renewal may restore a claim that nobody has followed yet.
        if round.capabilities.fair or queue.told[queue.id("new")].status.state is State.ADMITTED:
            assert holder.state(queue.turnstile, claim) is State.GONE
        else:
            holder.leave(queue.turnstile, claim)
        queue.check_and_empty(other)

    race.repeat(play)


@pytest.mark.own_ttl
def test_a_delayed_enter_that_races_its_leave_leaves_no_orphan(race: Race) -> None:
    # An engine with sessions relies on their order instead.
    delayed, leaving = race.racers(2)

    def play(round: RaceRound) -> None:
        queue = RacedQueue(MUTEX, round)
        claim = delayed.claim(queue.id("a"), ttl_s=LONG_S)
        round.run(lambda: delayed.enter(queue.turnstile, claim), lambda: queue.leave(leaving, "a", tombstone=True))
        queue.check_and_empty(leaving)

    race.repeat(play)


def _hold_briefly(holder: Racer, round: RaceRound, ttl_s: float) -> tuple[RacedQueue, float]:
    """Return a queue whose claim "a" was admitted, and when that was requested. ``ttl_s`` is the TTL to try first."""
    # On a busy machine, a claim may expire before it is admitted.
    for attempt in range(TRIES):
        queue = RacedQueue(Turnstile("lock", f"m{attempt}", 1), round, attempt)
        began = monotonic()
        if queue.enter(holder, "a", ttl_s=ttl_s * 2**attempt) is State.ADMITTED:
            return queue, began
        queue.leave(holder, "a")
    raise AssertionError("a free lock was refused")


@pytest.mark.own_ttl
@pytest.mark.parametrize("waits", [False, True], ids=["try", "waiter"])
def test_a_renewal_that_races_the_expiry_keeps_the_lock_or_is_refused(race: Race, waits: bool) -> None:
    holder, rival = race.racers(2)
    capabilities = holder.engine.capabilities
    shortest_s = max(0.1, capabilities.min_ttl_s)

    def play(round: RaceRound) -> None:
        queue, began = _hold_briefly(holder, round, shortest_s)
        ttl_s = queue.told[queue.id("a")].claim.ttl_s
        # A long extension shows a wrong admission however late it comes. A claim bound to its client keeps its TTL.
        extension_s = LONG_S if capabilities.renewed_by_any else ttl_s
        claim = queue.told[queue.id("a")].claim._replace(ttl_s=extension_s)
        queue.told[claim.id] = queue.told[claim.id]._replace(claim=claim)
        if waits:
            queue.enter(rival, "b")
        ends_at = monotonic() + ttl_s
        promised_until: list[float] = []
        admitted_at: list[float] = []

        def renew() -> None:
            if round.is_at_once:
                time.sleep(max(0.0, began + ttl_s + capabilities.expiry_lag_s / 2 - 0.001 - monotonic()))
            sent = monotonic()
            if queue.renew("a") is State.ADMITTED:
                promised_until.append(sent + 0.99 * extension_s)  # clocks may differ in speed by 1 %

        def is_admitted() -> bool:
            state = queue.renew("b") if waits else queue.enter(rival, "b", nowait=True)
            if state is State.ADMITTED:
                admitted_at.append(monotonic())
            return bool(admitted_at)

        def take_over() -> None:
            time.sleep(max(0.0, ends_at - monotonic()))
            # Without the server's clock, a client must itself watch the claim for a TTL.
            until = monotonic() + 1.2 * ttl_s + capabilities.expiry_lag_s
            while not is_admitted() and not promised_until and monotonic() < until:
                time.sleep(min(0.4 * ttl_s, 0.2))

        round.run(renew, take_over)
        if promised_until:
            assert not is_admitted() or admitted_at[0] >= promised_until[0], "the lock was taken from a renewed claim"
            if extension_s == ttl_s:
                queue.leave(holder, "a")
        else:
            eventually(is_admitted, what="the claim is gone, but the lock is not free")
            assert holder.state(queue.turnstile, claim) is State.GONE
        queue.check_and_empty(rival)

    # Each round lasts a TTL.
    race.repeat(play, rounds_at_once=3 if shortest_s < 1 else 1, interrupted=2 if shortest_s < 1 else 1)
