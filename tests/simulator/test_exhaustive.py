"""Every order of events within a bound keeps the five promises of a claim, and each check notices a planted bug."""

import functools
from collections.abc import Callable, Iterable

import pytest

from holdfast.core import claim_state
from holdfast.core.claim_rules import RULES, ClaimEvent, Effect, Phase
from holdfast.core.claim_state import ClaimState
from holdfast.core.locks import detaching
from holdfast.core.renewal.registry import ClaimRegistry
from simulator.exhaustive import search
from simulator.exhaustive.bounds import DEEP, PLAIN, QUICK, UNRENEWED
from simulator.exhaustive.parts import LEFT, ONE_HOLDER, STAYS_ENDED, TOKENS_RISE, TOLD_ONCE
from simulator.exhaustive.search import Bound, Result, Search
from tests.support.planting import rewrite

type Row = tuple[ClaimEvent, Phase]
"""A row of `RULES`, by its event and its first phase."""

NEVER_TAKEN: dict[Row, str] = {
    (
        ClaimEvent.SENT,
        Phase.ASKING,
    ): "a live claim enters again in a set of locks, or after more faults than these",
    (
        ClaimEvent.ACQUIRED,
        Phase.NEW,
    ): "a thread must end the claim between two lines of its caller that have no await",
}
ONLY_DEEP: dict[Row, str] = {
    (ClaimEvent.NO_REPLY, Phase.ASKING): "two renewals in a row must fail",
    (ClaimEvent.UNUSED, Phase.HELD): "a second client must want a sticky lock",
}


@functools.cache
def searched(bound: Bound) -> Result:
    return Search(bound).run()


def rows_not_taken(bounds: Iterable[Bound]) -> set[Row]:
    taken = {step for bound in bounds for step in searched(bound).taken}
    return {(event, phases[0]) for event, phases, *_ in RULES if not any((event, one) in taken for one in phases)}


@pytest.mark.parametrize(
    "bound",
    [
        *(pytest.param(bound, id=f"quick-{name}") for name, bound in QUICK.items()),
        *(pytest.param(bound, id=f"deep-{name}", marks=pytest.mark.slow) for name, bound in DEEP.items()),
    ],
)
@pytest.mark.timeout(900)
def test_every_order_of_events_keeps_the_promises(bound: Bound) -> None:
    result = searched(bound)
    if result.failure:
        pytest.fail(result.failure, pytrace=False)
    print(f"{result.states:,} states, of which {result.ends:,} are ends; {result.client_states:,} states of clients")
    assert result.is_complete
    assert result.ends


def test_the_quick_searches_take_all_rules_but_the_listed_ones() -> None:
    assert rows_not_taken(QUICK.values()) == {*NEVER_TAKEN, *ONLY_DEEP}


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_the_deep_searches_take_all_rules_that_they_can_reach() -> None:
    assert rows_not_taken(DEEP.values()) == set(NEVER_TAKEN)


def test_a_search_that_gives_up_is_not_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "MOST_STATES", 10)
    assert not Search(QUICK["two"]).run().is_complete


@pytest.mark.slow
def test_merging_equal_states_hides_nothing() -> None:
    def all_that_is_seen(*, merges: bool) -> set[object]:
        one = Search(Bound((PLAIN,), steps=3, faults=1, kinds="lose delay evict interrupt"), merges=merges)
        assert one.run().is_complete
        return {(*one.views(world), *one.engine.views[world.engine].items(), world.step) for world in one.worlds}

    assert all_that_is_seen(merges=True) == all_that_is_seen(merges=False)


def lease_counts_from_the_reply(patch: pytest.MonkeyPatch) -> None:
    real = ClaimRegistry.handle_reply
    patch.setattr(
        ClaimRegistry,
        "handle_reply",
        lambda self, claim, status, sent, **options: real(self, claim, status, self.runtime.now(), **options),
    )


def each_client_has_a_ticket_of_its_own(patch: pytest.MonkeyPatch) -> None:
    real = detaching._take_ticket

    async def take_ticket(session, ticket, detached) -> None:
        ticket.turnstile = type(ticket.turnstile)("lock", ticket.claim.id, 1)
        await real(session, ticket, detached)

    patch.setattr(detaching, "_take_ticket", take_ticket)


def fork_keeps_the_lease(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ClaimState, "forked", lambda self, why: None)


def late_renewal_undoes_a_release(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(claim_state._STEPS[ClaimEvent.RENEWED], Phase.RELEASING, (Phase.HELD, ()))


def expiry_tells_nobody(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(claim_state._STEPS[ClaimEvent.EXPIRED], Phase.HELD, (Phase.LOST, (Effect.UPDATE_LISTS,)))


def loss_is_told_twice(patch: pytest.MonkeyPatch) -> None:
    real = ClaimRegistry.run_lost_callbacks

    def run_twice(self: ClaimRegistry, claim: ClaimState) -> None:
        claim.on_lost *= 2
        real(self, claim)

    patch.setattr(ClaimRegistry, "run_lost_callbacks", run_twice)


def leave_has_no_tombstone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ClaimState, "needs_tombstone", False)


def interrupted_enter_is_not_given_up(patch: pytest.MonkeyPatch) -> None:
    patch.delitem(claim_state._STEPS[ClaimEvent.DROPPED], Phase.ASKING)


def heir_keeps_the_token(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, ClaimState, "passed_on", "self.tokens_left - 1", "self.tokens_left")


def cancelled_heir_keeps_the_claim(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, ClaimState, "passed_on", "heir.footprint.first_sent = footprint.first_sent", "pass")


PLANTED = [
    (heir_keeps_the_token, QUICK["cohort"], TOKENS_RISE),
    (cancelled_heir_keeps_the_claim, QUICK["cohort"], f"{LEFT}: the engine has A.1"),
    (lease_counts_from_the_reply, Bound((UNRENEWED,), 3, 1, "delay"), f"{ONE_HOLDER}: A believes"),
    (each_client_has_a_ticket_of_its_own, QUICK["attach"]._replace(steps=0), f"{ONE_HOLDER}: B and C do"),
    (fork_keeps_the_lease, Bound((PLAIN,), 0, 0, free="fork"), f"{ONE_HOLDER}: a forked child"),
    (late_renewal_undoes_a_release, Bound((PLAIN,), 1, 0), STAYS_ENDED),
    (expiry_tells_nobody, Bound((UNRENEWED,), 3, 0), f"{TOLD_ONCE}: the lease is LOST, and on_lost came 0"),
    (loss_is_told_twice, Bound((PLAIN,), 1, 1, "evict"), f"{TOLD_ONCE}: the lease is LOST, and on_lost came 2"),
    (leave_has_no_tombstone, Bound((PLAIN,), 1, 1, "lose"), f"{LEFT}: the engine has A.1"),
    (interrupted_enter_is_not_given_up, Bound((PLAIN,), 0, 1, "interrupt"), f"{LEFT}: A does not come to an end"),
]


@pytest.mark.parametrize(("plant", "bound", "failure"), PLANTED, ids=[plant.__name__ for plant, *_ in PLANTED])
def test_a_planted_bug_fails_its_check_with_the_order_of_events(
    plant: Callable[[pytest.MonkeyPatch], None], bound: Bound, failure: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    result = Search(bound).run()
    assert result.failure.startswith(failure), result.failure
    assert "1. A: acquire\n  2. " in result.failure
    assert not result.is_complete
