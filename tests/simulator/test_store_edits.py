"""After an edit of a cache's list, the simulator accepts a lost write only where the manual does."""

from collections.abc import Callable

import pytest

from holdfast.store.data.map import StoreMap
from holdfast.store.protocol.register import RegisterProtocol
from holdfast.store.transport.node_health import NodeHealth
from simulator.backends.store_client import StoreClient
from simulator.simulation import Outcome, run
from simulator.workloads import store_edits
from tests.support.planting import rewrite
from tests.support.saved_plans import saved_plan

# A client writes 153, and restarts with a list whose median clock is 0.7 s behind. It deletes the key 0.6 s after the
# write. The key's new node lacks the value, and is the first to acknowledge the deletion.
PLAN = saved_plan("store-edits", 9150003)

# Node c is cut off for 0.6 s, so briefly that no request times out. It misses only the deletion of 0-2, at 54.5 s.
SHORT_CUT = saved_plan("store-edits", 880018)
LEFT_ON_C = ["repaired: node c has an outdated value of 0-2"]

HOUR_US = 3600 * 1_000_000


def keys_with_two_allowed_values(outcome: Outcome) -> set[str]:
    return {event["key"] for event in outcome.events if event["what"] == "replica" and len(event["allowed"]) > 1}


def test_a_write_may_be_lost_to_one_from_a_clock_ahead_that_a_node_lacks(monkeypatch: pytest.MonkeyPatch) -> None:
    excused = run(PLAN)
    assert excused.violations == []

    monkeypatch.setattr(store_edits, "_ahead_and_lacking", lambda host, key: [])
    unexcused = run(PLAN)
    assert set(unexcused.violations) == {f"repaired: node {name} has an outdated value of 1-0" for name in "ac"}
    assert keys_with_two_allowed_values(excused) - keys_with_two_allowed_values(unexcused) == {"1-0"}


def test_the_loss_is_not_accepted_if_the_clock_had_passed_the_earlier_stamp(monkeypatch: pytest.MonkeyPatch) -> None:
    rewrite(monkeypatch, RegisterProtocol, "_clock_stamp", "self.wall_us()", "self.wall_us() - 300_000")
    assert "repaired: node c has an outdated value of 1-0" in run(PLAN).violations


def test_clients_may_differ_by_more_than_the_machines_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    # No fault: the clocks are within 0.6 s, but the first client's estimate has drifted, to 0.75 s ahead of the next's.
    plan = PLAN.but(
        seed=299,
        hosts=3,
        nodes=4,
        base_s=0.0002,
        has_slow_messages=True,
        rates=(1.0049, 1.0049, 0.9983571797614899, 1.0013455850168755, 0.997014700371, 1.0, 0.9951),
        faults=(),
        constants=(),
    )
    assert run(plan).violations == []

    monkeypatch.setattr(store_edits, "UNCORRECTED_S", 0.0)
    assert "repaired: node a has an outdated value of 1-5" in run(plan).violations


def stamp_ahead_of_the_clock(registers: RegisterProtocol) -> None:
    registers._last_counter = registers.wall_us() + HOUR_US


def misread_the_clocks(registers: RegisterProtocol) -> None:
    wall_us = registers.wall_us
    registers.wall_us = lambda: wall_us() + HOUR_US


@pytest.mark.parametrize("bug", [stamp_ahead_of_the_clock, misread_the_clocks])
def test_the_loss_is_not_accepted_if_a_bug_has_put_the_stamp_into_the_future(
    monkeypatch: pytest.MonkeyPatch, bug: Callable[[RegisterProtocol], None]
) -> None:
    restarted = StoreClient.restarted

    def with_bug_in_first_deploy(self: StoreClient, map: StoreMap) -> StoreClient:
        client = restarted(self, map)
        if client._scheduler.now < store_edits.DEPLOY_S:
            bug(client.registers)
        return client

    monkeypatch.setattr(StoreClient, "restarted", with_bug_in_first_deploy)
    assert {verdict.name for verdict in run(PLAN).verdicts if not verdict.ok} == {"repaired"}


def test_clocks_that_differ_excuse_no_stamp_that_its_writers_clock_had_not_reached(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rewrite(monkeypatch, RegisterProtocol, "_clock_stamp", "self.wall_us()", "self.wall_us() + 300_000")
    assert "repaired: node c has an outdated value of 1-0" in run(PLAN).violations


def test_a_write_that_a_short_cut_drops_is_noticed_and_repaired(monkeypatch: pytest.MonkeyPatch) -> None:
    repaired = run(SHORT_CUT)
    assert repaired.violations == []
    assert "0-2" not in keys_with_two_allowed_values(repaired)

    monkeypatch.setattr(NodeHealth, "missed_write", lambda self, name: None)
    assert run(SHORT_CUT).violations == LEFT_ON_C


def test_the_old_value_may_stay_if_the_writer_ends_before_it_notices(monkeypatch: pytest.MonkeyPatch) -> None:
    restart_after_the_deletion = "54.6 if (host.index, deploy) == (0, 1) else began + restart_s"
    rewrite(monkeypatch, store_edits.StoreEdits, "work", "began + restart_s", restart_after_the_deletion)
    assert run(SHORT_CUT).violations == []

    monkeypatch.setattr(store_edits, "_left_unnoticed", lambda host, keys, deployed: [])
    assert run(SHORT_CUT).violations == LEFT_ON_C
