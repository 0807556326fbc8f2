"""The workload `rush` finds the bugs of local queues, cohorts and shared answers. Without the bug, the seed passes."""

from collections.abc import Callable

import pytest

from holdfast.core import claim_layers
from holdfast.core.claim_state import ClaimState
from holdfast.core.contention.cohort import Cohort
from holdfast.core.contention.local_queue import LocalQueue
from holdfast.core.contention.overload import Overload
from holdfast.core.contention.shared_answers import SharedAnswers
from holdfast.core.locks import contended, queueing, waiting
from holdfast.core.locks.kept_lease import KeptLease
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.planting import rewrite

type Plant = Callable[[pytest.MonkeyPatch], None]


def the_newest_waiter_is_served_first(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, LocalQueue, "next_inside", "iter(self._timely.values())", "reversed(self._timely.values())")


def a_caller_without_a_timeout_is_passed(patch: pytest.MonkeyPatch) -> None:
    rewrite(
        patch, Overload, "is_late", "left_s = deadline - now", "left_s = deadline - now if deadline < NEVER_S else 0"
    )


def a_caller_far_from_its_deadline_is_passed(patch: pytest.MonkeyPatch) -> None:
    rewrite(
        patch,
        Overload,
        "is_late",
        "left_s < LATE_TURNS * self._turn_s and waited_s >",
        "left_s < NEVER_S or waited_s >",
    )


def a_waiter_takes_its_turn_for_the_lock(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, queueing, "wait_in_queue", "on_answer(status)", "return on_answer(status)")
    patch.setattr(contended, "wait_in_queue", queueing.wait_in_queue)


def a_claim_in_a_spike_loses_its_payload(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, contended, "_ask_for_spare_tokens", "*claim_state.claim", "*claim_state.claim._replace(payload=b'')")


def the_sweeper_has_an_internal_error(patch: pytest.MonkeyPatch) -> None:
    patch.delattr(LocalQueue, "sweep")


def waiters_get_no_turns(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LocalQueue, "give_turns", lambda *_: None)


def a_shared_refusal_admits(patch: pytest.MonkeyPatch) -> None:
    admission = "return answer.value._replace(state=type(answer.value.state).ADMITTED)"
    rewrite(patch, SharedAnswers, "_ask_in_turn", "return answer.value", admission)


def spare_tokens_overlap_the_previous_claim(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, claim_layers, "share", "min(followers, claim_state.spare_tokens)", "10**7")


def an_heir_keeps_the_token(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, ClaimState, "passed_on", "self.tokens_left - 1", "self.tokens_left")


def a_cohort_has_no_time_limit(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, Cohort, "will_serve", "now < self.ends_at", "self.ends_at > 0")
    rewrite(patch, contended, "wait_among_others", " or runtime.now() >= cohort.ends_at", "")
    patch.setattr(waiting, "wait_among_others", contended.wait_among_others)


def a_cohort_takes_in_later_callers(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, claim_layers, "share", "min(followers,", "min(followers + 5,")


def a_cohort_serves_other_options(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, Cohort, "will_serve", " and caller.options == self._options", "")


def an_heir_counts_its_lease_anew(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, ClaimState, "passed_on", "deadline = validity.deadline", "deadline = now + ttl_s")


def sticky_uses_share_a_token(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, KeptLease, "take_token", "self.next_token += 1", "pass")


def failed_checks(seed: int, protocol: str = "rush") -> set[str]:
    verdicts = run(plan_of(protocol, seed)).verdicts
    return {f"{verdict.name}: {violation.kind}" for verdict in verdicts for violation in verdict.violations}


@pytest.mark.parametrize(
    ("plant", "check"),
    [
        (the_newest_waiter_is_served_first, "order within: overtaken"),
        (a_caller_without_a_timeout_is_passed, "order within: overtaken"),
        (a_caller_far_from_its_deadline_is_passed, "order within: overtaken"),
        (a_waiter_takes_its_turn_for_the_lock, "admission: "),
        (a_claim_in_a_spike_loses_its_payload, "promises: each acquisition has its own options"),
        (the_sweeper_has_an_internal_error, "run: crash"),
        (waiters_get_no_turns, "agreement: waits for a free lock"),
        (a_shared_refusal_admits, "agreement: ended lease"),
        (spare_tokens_overlap_the_previous_claim, "tokens: token fell"),
        (an_heir_keeps_the_token, "tokens: token twice"),
        (a_cohort_has_no_time_limit, "cohorts: late"),
        (a_cohort_takes_in_later_callers, "cohorts: too many"),
        (a_cohort_serves_other_options, "promises: each acquisition has its own options"),
        (an_heir_counts_its_lease_anew, "deadlines: too late"),
    ],
)
def test_a_planted_bug_is_found(plant: Plant, check: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def shows_bug(seed: int) -> bool:
        return any(failed.startswith(check) for failed in failed_checks(seed))

    with monkeypatch.context() as patch:
        plant(patch)
        seed = next(filter(shows_bug, range(1, 60)), None)
    assert seed is not None
    assert failed_checks(seed) == set()


def test_sticky_uses_that_share_a_token_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    sticky_uses_share_a_token(monkeypatch)
    assert any("tokens: token twice" in failed_checks(seed, "sticky") for seed in range(1, 60))
