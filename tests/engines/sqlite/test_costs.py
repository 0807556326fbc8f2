"""What a lock costs on SQLite, in statements, in pages, and in checks of other processes."""

import sqlite3
from pathlib import Path
from typing import Any

import pytest

from holdfast.engines.sqlite import watcher
from holdfast.engines.sqlite.engine import SqliteEngine
from holdfast.engines.sqlite.file import PAGE_BYTES
from holdfast.engines.sqlite.listener import LONGEST_DELAY_S, SignalListener
from holdfast.engines.sqlite.watcher import CHECKS_PER_TICK, TICK_S, ProcessWatcher
from holdfast.model import NUDGE, Claim, Signal, Turnstile

LOCK = Turnstile("lock", "x", 1)
FRAME_BYTES = 24 + PAGE_BYTES
"""What one page takes in the write-ahead log."""


def test_a_free_lock_takes_ten_statements_and_writes_nine_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    statements: list[str] = []

    class Counting(sqlite3.Connection):
        def execute(self, statement: str, *parameters: Any) -> sqlite3.Cursor:
            statements.append(statement)
            return super().execute(statement, *parameters)

    monkeypatch.setattr("holdfast.engines.sqlite.file._QuietConnection", Counting)
    engine = SqliteEngine(tmp_path / "holdfast.db")
    log = tmp_path / "holdfast.db-wal"
    link = engine.blocking_link()
    link.call(engine.ping(), 30.0)
    statements.clear()
    log_bytes = log.stat().st_size
    link.call(engine.enter(LOCK, Claim("c", 1, 60.0, link.inbox), False), 30.0)
    assert link.call(engine.leave(LOCK, "c", False), 30.0)
    costs = len(statements), (log.stat().st_size - log_bytes) / FRAME_BYTES
    link.close()
    assert costs == (10, 9)


class Waiter:
    """A client's watcher and the ticks of its background thread, on a clock that the test moves."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 1000.0
        self.checked: list[str] = []
        monkeypatch.setattr(watcher, "monotonic", lambda: self.now)
        self.watcher = ProcessWatcher(self._is_alive)
        self._listener = SignalListener(self.watcher, lambda: False, lambda dead, wait_s: None)
        self._wakes_at = self.now
        self.pass_time(0.0)

    def _is_alive(self, inbox: str) -> bool:
        self.checked.append(inbox)
        return True

    def begin_to_wait(self, claim_id: str, processes_ahead: int) -> None:
        self.watcher.expect("x", Signal(NUDGE, claim_id), [str(number) for number in range(processes_ahead)])

    def wait_for(self, seconds: float, processes_ahead: int) -> None:
        self.begin_to_wait("brief", processes_ahead)
        self.pass_time(seconds)
        self.watcher.forget(Signal(NUDGE, "brief"))

    def pass_time(self, seconds: float) -> None:
        end = self.now + seconds
        while self._wakes_at <= end:
            self.now = self._wakes_at
            self._wakes_at += self._listener._tick_if_due(self.now) + 1e-9
        self.now = end


QUEUE_SIZES = [(1, 1), (CHECKS_PER_TICK, 1), (CHECKS_PER_TICK + 1, 2), (2 * CHECKS_PER_TICK, 2)]


@pytest.mark.parametrize(("processes", "ticks"), QUEUE_SIZES)
def test_waits_that_are_shorter_than_one_turn_of_checks_make_none(
    monkeypatch: pytest.MonkeyPatch, processes: int, ticks: int
) -> None:
    waiter = Waiter(monkeypatch)
    for _ in range(10):
        waiter.wait_for(0.9 * ticks * TICK_S, processes)
    assert waiter.checked == []


@pytest.mark.parametrize(("processes", "ticks"), [*QUEUE_SIZES, (4 * CHECKS_PER_TICK, 4)])
def test_each_process_ahead_is_checked_in_each_turn_even_while_other_waits_come_and_go(
    monkeypatch: pytest.MonkeyPatch, processes: int, ticks: int
) -> None:
    waiter = Waiter(monkeypatch)
    waiter.pass_time(0.3 * TICK_S)
    waiter.begin_to_wait("long", processes)
    for _ in range(5):
        waiter.checked.clear()
        for _ in range(10):
            waiter.wait_for(0.101 * ticks * TICK_S, processes)
        assert len(set(waiter.checked)) == processes


def test_what_is_noted_about_short_waits_does_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    waiter = Waiter(monkeypatch)
    waits_per_delay = 200
    for _ in range(10 * waits_per_delay):
        waiter.wait_for(LONGEST_DELAY_S / waits_per_delay, 1)
    assert len(waiter.watcher._changes) < 3 * waits_per_delay
