"""The simulator really runs cohorts, and its check notices a claim that is passed on in doubt."""

from collections import Counter

import pytest

from holdfast.core.claim_rules import HELD, UNSURE
from holdfast.core.claim_state import ClaimState
from simulator.checks import cohorts
from simulator.protocols import KINDS, plan_of
from simulator.simulation import Outcome, run


def what_happened(outcome: Outcome) -> Counter[str]:
    passes = [event for event in outcome.events if event["what"] == "passes_on"]
    counts = Counter("admitted" if event["is_admitted"] else "waiting" for event in passes)
    counts["skipped"] = sum(verdict.facts.get("skipped", 0) for verdict in outcome.verdicts)
    return +counts


@pytest.mark.parametrize(
    ("protocol", "expected"),
    [
        ("rush", {"admitted", "waiting", "skipped"}),
        ("rush@redis", {"admitted", "waiting"}),
        ("rush@postgres", {"admitted", "waiting"}),
    ],
)
def test_a_rush_passes_claims_on_and_skips_late_callers(protocol: str, expected: set[str]) -> None:
    KINDS[protocol].backend.require()
    seen = Counter[str]()
    for seed in range(1, 60):
        outcome = run(plan_of(protocol, seed))
        assert outcome.violations == []
        seen += what_happened(outcome)
        if seen.keys() >= expected:
            return
    pytest.fail(f"only this has happened: {seen}")


def test_a_claim_that_is_passed_on_while_unsure_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    pass_on = cohorts.Inheritances.pass_on
    passed_on = ClaimState.passed_on

    def fail_renewal_first(self: cohorts.Inheritances, claim_state: ClaimState, heir: ClaimState, now: float) -> bool:
        if claim_state.phase is HELD:
            claim_state.phase = UNSURE
        return pass_on(self, claim_state, heir, now)

    def ignore_doubt(self: ClaimState, *arguments):
        if self.phase is UNSURE:
            self.phase = HELD
        return passed_on(self, *arguments)

    def is_found(seed: int) -> bool:
        return "which was unsure" in "".join(run(plan_of("rush", seed)).violations)

    monkeypatch.setattr(cohorts.Inheritances, "pass_on", fail_renewal_first)
    with monkeypatch.context() as patch:
        patch.setattr(ClaimState, "passed_on", ignore_doubt)
        seed = next(filter(is_found, range(1, 60)))
    assert not is_found(seed)
