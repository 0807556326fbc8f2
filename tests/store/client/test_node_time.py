"""A client whose clock is wrong counts the lifetimes of values by the clocks of the nodes."""

import pytest

from holdfast.store.client.node_time import TOLERANCE_S, NodeTime

TRUE_S = 1_800_000_000.0
NODES = ("a", "b", "c")


class Machine:
    """A machine whose wall clock is ``wrong_s`` seconds ahead."""

    def __init__(self, wrong_s: float) -> None:
        self.wrong_s = wrong_s
        self.passed_s = 0.0
        self.time = NodeTime(lambda: TRUE_S + self.passed_s + self.wrong_s, lambda: 77.0 + self.passed_s)

    def true_ms(self) -> int:
        return int((TRUE_S + self.passed_s) * 1000)

    def ask(self, took_s: float = 0.001, **wrong_s: float) -> None:
        times = {name: self.true_ms() + int(1000 * wrong_s.get(name, 0.0)) for name in NODES}
        self.passed_s += took_s
        self.time.learn(times, took_s, NODES)

    def error_s(self) -> float:
        return abs(self.time.now_ms() - self.true_ms()) / 1000


@pytest.mark.parametrize("wrong_s", [-300.0, 300.0, 1.0])
def test_a_wrong_clock_is_corrected(wrong_s: float) -> None:
    machine = Machine(wrong_s)
    machine.ask()
    assert machine.error_s() < 0.01
    assert machine.time.own_s(machine.true_ms()) == pytest.approx(TRUE_S + wrong_s, abs=0.01)


def test_a_clock_that_is_right_stays_as_it_is_however_late_the_answers_are() -> None:
    machine = Machine(0.1)
    for took_s in (0.001, 1.0, 0.3):
        machine.ask(took_s)
        assert machine.time.now_ms() == int((TRUE_S + machine.passed_s + 0.1) * 1000)


def test_one_wrong_clock_among_the_nodes_does_no_harm() -> None:
    machine = Machine(0.0)
    machine.ask(a=-600.0)
    machine.ask(b=600.0)
    assert machine.error_s() < 0.01
    assert Machine(0.0).error_s() == 0, "before any node has told its time"


def test_a_clock_that_is_set_is_doubtful_until_the_nodes_tell_their_time() -> None:
    machine = Machine(-300.0)
    machine.ask()
    machine.passed_s += 86_400
    assert not machine.time.is_doubtful
    machine.wrong_s = 0.0
    assert machine.time.is_doubtful
    machine.ask()
    assert not machine.time.is_doubtful
    assert machine.error_s() < 0.01
    machine.wrong_s = TOLERANCE_S / 2
    assert not machine.time.is_doubtful


def test_a_node_that_was_removed_counts_no_more() -> None:
    machine = Machine(0.0)
    machine.time.learn(dict.fromkeys("xyz", machine.true_ms() + 600_000), 0.0, "xyz")
    assert machine.error_s() == pytest.approx(600)
    machine.ask()
    assert machine.error_s() < 0.01
