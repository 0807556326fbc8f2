"""Tables on narrow terminals: everything fits, and no number is broken."""

import io

import pytest
from rich.console import Console
from rich.table import Table

from holdfast._commands.choose import algorithms, lock_questions, locks, rings
from holdfast._commands.choose.lock_figures import shipped_lock_figures
from holdfast._commands.choose.lock_questions import LockAnswers
from holdfast._commands.choose.question import with_defaults
from holdfast._commands.choose.shipped import source
from holdfast._commands.cli import choose_lock, choose_ring
from holdfast._commands.cli.bench import results_table
from holdfast._commands.cli.status_output import StatusTables
from holdfast._commands.cli.tables import fitted
from holdfast._commands.status.overview import Failover, Overview
from holdfast.core.changes import ChangeStep, FailoverChange
from holdfast.lab.bench.waiting import WaitingRow
from holdfast.model import ClaimView, Snapshot

ROW = WaitingRow("Adaptive", 32, 12_345.0, 14_000.0, 0.001, 0.02, 12.3, 0.999, 1234.5, 0.123456, 0.999, 123.0)


def drawn(part: object, width: int) -> str:
    out = io.StringIO()
    Console(file=out, width=width, markup=False, highlight=False).print(part)
    return out.getvalue()


def of_locks() -> Table:
    answers = with_defaults(lock_questions.QUESTIONS, {"machines": "many", "double": "token"})
    return choose_lock.side_by_side(locks.advise(LockAnswers(**answers), shipped_lock_figures()))


def of_rings() -> Table:
    answers = rings.RingAnswers(**with_defaults(rings.QUESTIONS, {"nodes": 10}))
    size, found = algorithms.shipped_ring_figures(10)
    return choose_ring.side_by_side(rings.advise(answers, rings.RingMeasured(size, found, source("placement"))))


@pytest.mark.parametrize("width", [120, 80, 60, 40])
@pytest.mark.parametrize(
    "make", [of_locks, of_rings, lambda: results_table([ROW, ROW])], ids=["locks", "rings", "bench"]
)
def test_a_table_fits_and_keeps_its_numbers_whole(make: object, width: int) -> None:
    table: Table = make()  # type: ignore[operator]
    numbers = [str(cell) for column in table.columns for cell in column.cells if any(map(str.isdigit, str(cell)))]
    text = drawn(fitted(table, width), width)
    assert max(map(len, text.splitlines())) <= width
    assert [number for number in numbers if len(number) < 12 and number not in text] == []


@pytest.mark.parametrize("width", [120, 80, 40])
def test_the_status_fits_and_keeps_its_numbers_whole(width: int) -> None:
    claims = [
        ClaimView(str(n), 1795609313741178 + n, 1, n == 0, "web-1.example.com:4711", b"", 754.0, 11.0) for n in range(2)
    ]
    view = Overview(0.0, locks=(Snapshot("semaphore", "invoice:2026-12-23:42", 1, tuple(claims)),))
    text = "".join(drawn(part, width) for part in StatusTables(width).sections(view))
    assert max(map(len, text.splitlines())) <= width
    assert text.count("12 min 34 s") >= 2
    assert text.count("web-1.example.com:4711") >= 2
    assert all(str(claim.token) in text for claim in claims)
    assert "invoice:2026-12-23:42" in text


@pytest.mark.parametrize("width", [200, 120, 100, 80])
def test_each_failover_is_one_row_under_its_columns(width: int) -> None:
    what, by = "web-2.example.com:4712 leads after web-1.example.com:4711", "web-2.example.com:4712"
    steps = (ChangeStep("resigned", 1e9), ChangeStep("admitted", 1e9), ChangeStep("leads", 1e9 + 0.21))
    failover = Failover("election", "scheduler", FailoverChange(what, "web-1.example.com:4711 has resigned", by, steps))
    (part,) = StatusTables(width).sections(Overview(0.0, failovers=(failover, failover)))
    _, header, *lines = drawn(part, width).splitlines()
    rows = [line for line in lines if line.strip() != "election:scheduler"]
    assert [(row.index(what), row.index("210 ms") + 6) for row in rows] == [
        (header.index("what"), header.index("took") + 4)
    ] * 2
    assert "election:scheduler" in lines[0]
    assert ("why" in header) == (width == 200)


def test_a_very_long_name_does_not_take_the_table_away() -> None:
    table = Table("name", "since", box=None, pad_edge=False)
    table.add_row("n" * 200, "12 min 34 s")
    table.add_row("short", "3 s")
    text = drawn(fitted(table, 80), 80)
    assert "12 min 34 s" in text
    assert "since:" not in text
    assert max(map(len, text.splitlines())) <= 80
