"""A distant client's purge beside that of a near one."""

from simulator.simulation import run
from tests.support.saved_plans import saved_plan


def test_a_purge_goes_on_if_the_end_of_another_barrier_makes_all_nodes_refuse_it() -> None:
    # The near client raises the floors to 5 after the distant one has read them, and before that one announces 6.
    assert run(saved_plan("store-progress", 312071)).violations == []
