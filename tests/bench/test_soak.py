"""The soak test passes on every engine, and names each resource that keeps growing."""

import contextlib
import json
import sys
import threading
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from bench.soak import __main__ as command
from bench.soak import measure
from bench.soak.client import Own
from bench.soak.limits import SHRUNK, Figures, Stored, grown
from bench.soak.measure import LEASE_S, Cpu, Soak, Soaked, soak
from bench.soak.sites import serving
from bench.soak.work import PARTS, Timeouts, Work
from holdfast.errors import Unavailable
from tests.support import soak_works

pytestmark = [pytest.mark.live, pytest.mark.skipif(sys.platform != "linux", reason="the soak reads /proc")]


@pytest.mark.parametrize("engine", ["memory", "sqlite", "redis"])
def test_nothing_grows_with_the_work_done(engine: str) -> None:
    """`python -m bench.soak --engine ENGINE` tells which part of the work it was that failed."""
    with serving(engine) as site:
        found = soak(site, soak_works.Several, 900, patience_s=60)
    assert not found.problems


def test_the_client_of_a_document_store_is_measured_too() -> None:
    with serving("consul") as site:
        found = soak(site, PARTS["names"], 300, patience_s=60)
    assert not found.problems


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["memory", "sqlite", "redis"])
def test_held_locks_outlast_their_leases(engine: str) -> None:
    with serving(engine) as site:
        found = soak(site, PARTS["held"], 500, hold_s=LEASE_S + 1, patience_s=60)
    assert not found.problems


def test_a_client_that_remembers_each_name_is_found_and_the_command_fails(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    monkeypatch.setitem(command.PARTS, "names", soak_works.KeepsNames)
    monkeypatch.setattr(command, "PATIENCE_S", 0.0)
    words = f"soak --engine sqlite --part names --count 3000 --json {tmp_path / 'soak.json'}"
    monkeypatch.setattr(sys, "argv", words.split())
    assert command.main() == 1
    assert "FAILED sqlite, names: the client's memory blocks grew in 2,000 operations: " in capsys.readouterr().out
    (told,) = json.loads((tmp_path / "soak.json").read_text())
    assert (told["ok"], told["operations"]) == (False, 3000)


@pytest.mark.parametrize(
    ("work", "count", "problem"),
    [
        (soak_works.KeepsFiles, 90, "the client's open descriptors grew"),
        (soak_works.KeepsCursors, 195, "the client's memory blocks grew"),
        (soak_works.Forgets, 8, "1 of 8 locks were lost"),
        (soak_works.Breaks, 9, "ZeroDivisionError"),
    ],
)
def test_each_kind_of_fault_is_named(work: type[Work], count: int, problem: str) -> None:
    with serving("memory") as site:
        found = soak(site, work, count, hold_s=0.1, patience_s=0.0)
    assert problem in " ".join(found.problems)


def test_what_sqlite3_remembers_of_deleted_cursors_is_no_leak() -> None:
    """The run ends just before the 200th cursor, at which each connection would forget the deleted ones."""
    with serving("memory") as site:
        found = soak(site, soak_works.AsksSqlite, 195, patience_s=0.0)
    assert not found.problems


CALM = Figures(
    memory_mb=30, objects=100_000, descriptors=8, threads=2, server_mb=1, lasting=3, expiring=10, longest_s=900
)


def test_a_little_growth_is_none_and_more_is_named_for_each_figure() -> None:
    assert not list(grown(CALM, CALM._replace(memory_mb=34, objects=100_300, descriptors=10, threads=4), 1000))
    for field, more in (
        ("memory_mb", 20), ("objects", 1000), ("descriptors", 4), ("threads", 4), ("server_mb", 20), ("lasting", 100),
        ("expiring", 1000),
    ):  # fmt: skip
        (one,) = grown(CALM, CALM._replace(**{field: getattr(CALM, field) + more}), 1000)
        assert one.after - one.before == more
    assert not list(grown(CALM, CALM._replace(expiring=1010), 1000, expiring=1.0))


@pytest.mark.parametrize("leaked", [0, 4])
def test_connections_that_each_renewal_opens_for_a_while_are_no_leak_and_hide_none(
    monkeypatch: pytest.MonkeyPatch, leaked: int
) -> None:
    """On MySQL, a holder of many locks has seven more connections during most of the time between two renewals."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(measure, "time", clock)

    def own() -> Own:
        spare = 7 if clock.now % 5.2 < 4.2 else 0
        return Own(CALM.memory_mb, CALM.objects, CALM.descriptors + spare + leaked, CALM.threads, Stored(0, 0))

    def idle(seconds: float) -> None:
        clock.now += seconds

    site, client = mock.Mock(keeps_names=False, memory_mb=lambda: CALM.server_mb), mock.Mock(own=own, idle=idle)
    for tenths in range(52):
        clock.now = tenths / 10
        one = Soak(site, client, PARTS["held"], command.PATIENCE_S)
        one.compare(CALM, 1000)
        assert list(one.problems) == ["the client's open descriptors"] * bool(leaked), tenths


@pytest.mark.parametrize("engine", ["redis", "s3"])
def test_the_default_counts_show_one_thing_left_by_each_operation(engine: str) -> None:
    for part in PARTS.keys() - {"held"}:
        compared = command.count_of(engine, part) * 2 // 3
        for field in ("descriptors", "threads", "lasting", "expiring", *["objects"] * (part != "clients")):
            assert list(grown(CALM, CALM._replace(**{field: getattr(CALM, field) + compared}), compared)), (part, field)


@pytest.mark.parametrize("name", SHRUNK)
def test_each_lowered_bound_exists(name: str) -> None:
    assert SHRUNK[name].keys() <= vars(pytest.importorskip(f"holdfast.{name}")).keys()


def test_a_few_short_waits_may_get_no_answer_but_not_all() -> None:
    with contextlib.closing(Timeouts("memory://unanswered")) as work, mock.patch.object(work, "waiter") as waiter:
        waiter.lock.return_value.acquire.side_effect = Unavailable("too slow")
        work.do(range(3))
        with pytest.raises(Unavailable):
            work.do(range(3, 20))


def test_parts_run_side_by_side_and_a_server_that_does_not_start_fails_only_its_own(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    together = threading.Barrier(2, timeout=60)

    def start(engine: str) -> contextlib.nullcontext[None]:
        together.wait()
        if engine == "redis":
            raise RuntimeError("it did not start")
        return contextlib.nullcontext()

    monkeypatch.setattr(command, "serving", start)
    monkeypatch.setattr(command, "soak", lambda *_, **__: Soaked(3, 1.0, Cpu(0, 0), (CALM,), ()))
    monkeypatch.setattr(sys, "argv", ["soak", "--engine=redis", "--engine=etcd", "--part=names", "--jobs=2"])
    assert command.main() == 1
    lines = capsys.readouterr().out.splitlines()
    assert any(line.startswith("etcd") and line.endswith("ok") for line in lines)
    assert any(line.startswith("FAILED redis, names") for line in lines)
    assert "RuntimeError: it did not start" in lines
