"""A new job gets fewer partitions if its list is too short to fill a batch in each."""

import os

import pytest

from holdfast import Misuse
from holdfast._commands.jobs.job_input import JobInput
from holdfast._commands.jobs.records import default_partitions
from tests.support.job_members import Fleet, lines

pytestmark = pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")


@pytest.fixture
def fleet(tmp_path):
    fleet = Fleet(tmp_path)
    yield fleet
    fleet.close()


@pytest.mark.parametrize(
    ("items", "batch", "partitions"), [(200, 50, 4), (201, 50, 5), (1, 50, 1), (200, 2, 64), (3, 1, 64), (0, 50, 64)]
)
def test_a_partition_has_about_one_batch_or_more(items, batch, partitions):
    assert default_partitions(JobInput(lines(items)), batch) == partitions


def test_a_list_that_is_still_arriving_may_be_long():
    assert default_partitions(JobInput(lines(3), is_complete=False), 50) == 64


@pytest.mark.parametrize(("first", "second", "partitions"), [(None, None, 2), (None, 64, 2), (5, None, 5)])
def test_a_job_keeps_its_partitions_when_items_are_added(fleet, first, second, partitions):
    fleet.member(lines(20), batch=10, partitions=first).run()
    fleet.member(lines(90), batch=10, partitions=second).run()
    assert fleet.store().state().partitions == partitions
    assert fleet.ran == sorted(lines(90))


@pytest.mark.parametrize(("first", "partitions"), [(None, [1, 3, 2]), (4, [4, 4, 4])])
def test_a_rerun_chooses_again_unless_the_user_has_chosen(fleet, first, partitions):
    chosen = []
    for items, option in [(2, first), (30, None), (20, None)]:
        fleet.member(lines(items), batch=10, partitions=option, again=True).run()
        chosen.append(fleet.store().state().partitions)
    assert chosen == partitions


def test_the_default_number_does_not_fit_one_that_the_user_has_chosen(fleet):
    fleet.member(lines(2), batch=10, partitions=2).run()
    with pytest.raises(Misuse, match="has 2 partitions, not 64"):
        fleet.member(lines(2), batch=10, partitions=64).run()
