"""With --keep-order, items start in order, and none is recorded before its output is printed."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from holdfast._commands.jobs.job_input import JobInput
from holdfast._commands.jobs.member import JobMember
from holdfast._commands.jobs.printing import OutputPrinter
from tests.support.job_members import Fleet, lines, until

pytestmark = pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")


@pytest.fixture
def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Fleet]:
    monkeypatch.setattr("holdfast._commands.jobs.member.LOOK_MAX_S", 0.05)
    monkeypatch.setattr("holdfast._commands.jobs.member.SETTLE_S", 0.05)
    fleet = Fleet(tmp_path)
    yield fleet
    fleet.close()


def ordered(fleet: Fleet, items: Sequence[bytes], then: str = "", **options: Any) -> JobMember:
    command = fleet.logging(f'echo "$1"; {then}')
    return fleet.member(items, command, printer=OutputPrinter(keeps_order=True), **options)


def test_items_start_in_order_from_all_partitions_and_blocks(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast._commands.jobs.items.grouped.__defaults__", (3,))
    monkeypatch.setattr("holdfast._commands.jobs.in_order.BLOCK_ITEMS", 3)
    assert ordered(fleet, lines(40), workers=1, partitions=4).run().done == 40
    assert fleet.log.read_bytes().splitlines() == lines(40)


@pytest.mark.parametrize("how", ["interrupt", "failure"])
def test_a_job_that_is_resumed_goes_on_where_its_output_ended(
    fleet: Fleet, capfdbinary: pytest.CaptureFixture[bytes], how: str
) -> None:
    gate = fleet.gate()
    member = ordered(fleet, lines(12), f'[ "$1" != "item 4" ] || {{ {gate.line}; exit 1; }}', retry=0)
    first = fleet.start(member)
    try:
        until(lambda: len(fleet.ran) == 12 and len(member._partitions.commands) == 1)
        # This is what a kill would leave.
        assert sorted(one["item"].encode() for one in fleet.records()) == lines(4)
        if how == "interrupt":
            member.interrupt()
            first.result()
    finally:
        gate.open()
    assert first.result().done == 4
    assert ordered(fleet, lines(12)).run().done == 8
    assert capfdbinary.readouterr().out.splitlines() == lines(12)


def test_a_slow_input_orders_what_an_earlier_run_left(fleet: Fleet, capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    assert not fleet.member(lines(12), ("false", "{}"), retry=0, keep_going=True).run().done
    given = JobInput(lines(4), is_complete=False)
    later = fleet.start(ordered(fleet, (), given=given, retry_dead=True))
    try:
        until(lambda: len(fleet.ran) >= 4)
        given.add(lines(12, 4))
    finally:
        given.finish()
    assert later.result().done == 16
    assert capfdbinary.readouterr().out.splitlines() == lines(16)


def test_members_that_keep_order_hand_over_and_print_everything_once(
    fleet: Fleet, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    gate = fleet.gate()
    first = fleet.start(ordered(fleet, lines(20), f'[ "$1" != "item 0" ] || {{ {gate.line}; }}', name="first"))
    try:
        until(lambda: len(fleet.ran) >= 5)
        second = fleet.start(ordered(fleet, lines(30), name="second"))
        store = fleet.store()
        until(lambda: len(store.members(store.existing_state()).assignment().workers) == 2)
    finally:
        gate.open()
    assert first.result().done + second.result().done == 30
    assert sorted(capfdbinary.readouterr().out.splitlines()) == fleet.ran == sorted(lines(30))
