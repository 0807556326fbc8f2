"""The shortcut for one key changes nothing: a simulated run is the same with and without it."""

from collections import Counter

import pytest

from holdfast.store.data.requests import Answers
from holdfast.store.protocol.first_try import FirstRead, FirstTry, FirstWrite
from holdfast.store.protocol.operation_run import OperationRun
from simulator.protocols import plan_of
from simulator.simulation import run


def compare(protocol: str, seeds: range, monkeypatch: pytest.MonkeyPatch) -> Counter[tuple[type, bool]]:
    """Return how often each kind of first try succeeded, and how often it did not."""
    outcomes: Counter[tuple[type, bool]] = Counter()
    has_succeeded = FirstTry.has_succeeded

    def counted(self: FirstWrite, answers: Answers) -> bool:
        succeeded = has_succeeded(self, answers)
        outcomes[type(self), succeeded] += 1
        return succeeded

    monkeypatch.setattr(FirstTry, "has_succeeded", counted)
    for seed in seeds:
        with monkeypatch.context() as patch:
            patch.setattr(OperationRun, "_is_usual", lambda *_: False)
            by_tallies = run(plan_of(protocol, seed)).trace()
        assert run(plan_of(protocol, seed)).trace() == by_tallies, seed
    return outcomes


def test_a_first_try_does_what_a_tally_does(monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes = compare("store", range(1, 4), monkeypatch)
    assert outcomes.keys() == {(kind, succeeded) for kind in (FirstRead, FirstWrite) for succeeded in (True, False)}


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["store", "store-list", "store-cache", "strict-counter", "store-days"])
def test_a_first_try_does_what_a_tally_does_under_all_faults(protocol: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert compare(protocol, range(4, 12), monkeypatch)
