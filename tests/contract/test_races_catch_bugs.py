"""The races find an engine that lacks a lock or a comparison. `test_races.py` shows that the right ones pass."""

import contextlib
import functools
import re
import sys
import threading
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from holdfast.engines import engine_for
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.engines.etcd import cells as etcd_cells
from holdfast.engines.postgres import schema
from holdfast.engines.zookeeper import cells as zookeeper_cells
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.testing.contract import cell_races as cells
from holdfast.testing.contract import turnstile_races as turnstiles
from holdfast.testing.contract.racing import Race, Schedule
from holdfast.testing.contract.seats import CALL_S, Seat, eventually
from tests.contract.held_commits import HeldCommits

type Check = Callable[[Race], None]

RACES: dict[str, Check] = {
    "put_open": cells.test_a_put_that_races_an_open_lands_before_it_or_never,
    "put_put": cells.test_only_one_of_the_puts_that_race_for_a_version_lands,
    "open_open": lambda race: cells.test_opens_that_race_leave_the_highest_fence(race, False),
    "leave_enter": lambda race: turnstiles.test_an_enter_that_races_a_leave_gets_its_turn(race, 0),
    "leave_second_enter": lambda race: turnstiles.test_an_enter_that_races_a_leave_gets_its_turn(race, 1),
    "enter_enter": lambda race: turnstiles.test_enters_that_race_for_the_last_permit_form_one_queue(race, False),
    "new_name": lambda race: turnstiles.test_enters_that_race_for_the_last_permit_form_one_queue(race, True),
    "look_leave": turnstiles.test_a_look_that_races_a_leave_brings_no_claim_back,
}


@pytest.fixture(autouse=True)
def short_wait_for_signals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some faults show as a signal that never comes. Giving up early cannot fail a test that expects a failure."""
    for module in (sys.modules[Seat.__module__], turnstiles):
        monkeypatch.setattr(module, "eventually", functools.partial(eventually, timeout_s=1.0))


def assert_caught(name: str, target: Any, schedules: Sequence[Schedule] = ()) -> None:
    with contextlib.ExitStack() as stack:
        race = Race(lambda: stack.enter_context(contextlib.closing(Seat(engine_for(target)))), schedules)
        with pytest.raises(AssertionError) as caught:
            RACES[name](race)
    assert "client 0 sends" in caught.value.__notes__[0]


@pytest.mark.parametrize(
    ("function", "name"),
    [
        ("put", "put_open"),
        ("put", "put_put"),
        ("open", "put_open"),
        ("enter", "leave_enter"),
        ("leave", "leave_second_enter"),
        ("look", "look_leave"),
    ],
)
def test_a_function_of_postgres_without_its_row_lock_is_caught(
    postgres_session: PostgresServer, monkeypatch: pytest.MonkeyPatch, function: str, name: str
) -> None:
    lock = rf"(FUNCTION @schema@\.{function}\((?:(?!END \$\$).)*?) FOR UPDATE"
    planted, count = re.subn(lock, r"\1", schema._TABLES_AND_FUNCTIONS, flags=re.DOTALL)
    assert count == 1
    if function == "look":
        # A look needs the lock only where it writes, which no claim of this race is old enough to make it do.
        planted, count = re.subn(r"IF now < queue\.touched\s+OR EXISTS", "IF true OR EXISTS", planted)
        assert count == 1
    monkeypatch.setattr(schema, "_TABLES_AND_FUNCTIONS", planted)
    postgres_session.sql("DROP SCHEMA IF EXISTS planted CASCADE")
    with contextlib.closing(HeldCommits(postgres_session.url, "planted")) as held:
        assert_caught(name, f"{postgres_session.url}?schema=planted", [held])


@pytest.mark.parametrize("name", ["put_open", "put_put", "open_open"])
def test_a_write_to_etcd_without_its_comparison_is_caught(
    etcd_url: str, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    txn = etcd_cells.txn
    monkeypatch.setattr(etcd_cells, "txn", lambda _, *steps, **options: txn([], *steps, **options))
    assert_caught(name, etcd_url)


@pytest.mark.parametrize("name", ["put_open", "open_open"])
def test_a_write_to_zookeeper_without_its_version_is_caught(
    zookeeper_url: str, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    set_data = zookeeper_cells.SetData
    monkeypatch.setattr(zookeeper_cells, "SetData", lambda path, data, _: set_data(path, data, -1))
    assert_caught(name, zookeeper_url)


class DoesNotCompare(MemoryStore):
    """Compares versions only for the probe of the first use, which would otherwise refuse it."""

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        with self._changed:
            return super().write(key, text, version if key.startswith("probe.") else self._version(key), timeout_s)


class ComparesAndThenWrites(MemoryStore):
    """Takes two requests for a write, so that no test of one client at a time finds a fault."""

    def __init__(self, racers: int) -> None:
        super().__init__()
        self._alone = threading.current_thread()
        self._all_have_compared = threading.Barrier(racers)

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        if self._version(key) != version:
            return None
        if threading.current_thread() is not self._alone:
            self._all_have_compared.wait(CALL_S)
        with self._changed:
            return super().write(key, text, self._version(key), timeout_s)


@pytest.mark.parametrize("name", ["put_open", "put_put", "open_open", "leave_enter", "enter_enter", "new_name"])
def test_a_store_that_does_not_compare_is_caught(name: str) -> None:
    assert_caught(name, DoesNotCompare())


def test_a_store_that_does_not_compare_and_write_in_one_step_is_caught() -> None:
    assert_caught("put_put", ComparesAndThenWrites(racers=3))
