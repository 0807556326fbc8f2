"""The doctor's checks of this machine, and the lease duration that it suggests."""

import gc
import itertools
import math
import sys
import threading
import time
from types import SimpleNamespace

import pytest

from holdfast.core.claim_state import trusted_s
from holdfast.core.renewal.registry import JITTER, RENEW_SHARE
from holdfast.doctor import examine, machine, ttl
from holdfast.doctor.machine import Machine, NtpState, Pauses, throttling, watch_pauses
from holdfast.engines import engine_for
from holdfast.lab.servers import eventually

CALM = Machine(Pauses(2.0, 1800, 0.002, 0.0005, 0.0), 0.0, 0.0, "tsc", NtpState(True, 0.01, 3.0), 0.0, 0.0)


def worse_than_fine(found: Machine) -> list[tuple[str, str]]:
    return [(one.severity, one.check) for one in machine.judge(found) if one.severity != "fine"]


def test_a_calm_machine_is_fine() -> None:
    assert worse_than_fine(CALM) == []


@pytest.mark.parametrize(
    ("changes", "found"),
    [
        ({"pauses": CALM.pauses._replace(worst_s=0.3)}, ("note", "pauses")),
        ({"pauses": CALM.pauses._replace(worst_s=1.3)}, ("risky", "pauses")),
        ({"suspended_s": 3600.0}, ("note", "suspend")),
        ({"clock_source": "hpet"}, ("note", "clock source")),
        ({"ntp": NtpState(False, 16.0, 0.0)}, ("note", "ntp")),
        ({"ntp": None}, ("unknown", "ntp")),
        ({"throttled_s": 12.0, "throttled_share": 0.2}, ("note", "cpu limit")),
    ],
    ids=str,
)
def test_a_stall_of_the_process_is_found(changes: dict[str, object], found: tuple[str, str]) -> None:
    import dataclasses

    assert worse_than_fine(dataclasses.replace(CALM, **changes)) == [found]  # type: ignore[arg-type]


def test_a_thread_that_keeps_the_gil_is_seen_as_a_pause() -> None:
    def worst_s() -> float:
        """Keep the GIL for longer than the watch lasts; both may begin late on a busy machine."""
        seen: list[Pauses] = []
        watcher = threading.Thread(target=lambda: seen.append(watch_pauses(0.2)))
        watcher.start()
        until = time.perf_counter() + 0.4
        while time.perf_counter() < until:
            math.factorial(50)
        watcher.join()
        return seen[0].worst_s

    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(0.5)  # a call in C that keeps the GIL does the same
    try:
        eventually(lambda: worst_s() > 0.1)
    finally:
        sys.setswitchinterval(interval_s)


def test_a_garbage_collection_is_seen_and_its_callback_gone_afterwards(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a clock that ticks whenever it is read, since a collection may take no time that a real one can tell."""
    before = list(gc.callbacks)
    ticks = itertools.count()
    clock = SimpleNamespace(perf_counter=lambda: float(next(ticks)), sleep=lambda seconds: gc.collect())
    monkeypatch.setattr(machine, "time", clock)
    assert watch_pauses(0.0).gc_worst_s == 1.0
    assert gc.callbacks == before


def test_throttling_is_read_from_both_kinds_of_cgroups() -> None:
    assert throttling("usage_usec 5\nnr_periods 100\nnr_throttled 20\nthrottled_usec 1500000") == (1.5, 0.2)
    assert throttling("nr_periods 100\nnr_throttled 50\nthrottled_time 2000000000") == (2.0, 0.5)
    assert throttling("usage_usec 5\nuser_usec 3") is None
    assert throttling(None) is None


@pytest.mark.skipif(sys.platform != "linux", reason="adjtimex is Linux's")
def test_the_kernel_tells_how_its_clock_is_kept_without_being_asked_to_change_it() -> None:
    first, second = machine.ntp_state(), machine.ntp_state()
    if first is None or second is None:
        pytest.skip("this sandbox forbids adjtimex")
    assert first.max_error_s >= 0
    assert first.synchronised == second.synchronised


# -- how long a lease should be


@pytest.mark.parametrize("worst_pause_s", [0.0, 0.05, 0.4, 3.0])
@pytest.mark.parametrize("trip_p99_s", [0.0001, 0.02, 0.5])
def test_the_suggested_lease_survives_what_it_was_made_for(worst_pause_s: float, trip_p99_s: float) -> None:
    """By the protocol's own rules: renewed as late as may be, the first try dies in silence, and then all goes slow."""
    suggestion = ttl.suggest(worst_pause_s=worst_pause_s, trip_p99_s=trip_p99_s, server_pause_s=0.01)
    for ttl_s in (suggestion.ttl_s, suggestion.least_s):
        deadline_s, due_s = trusted_s(ttl_s), ttl_s * RENEW_SHARE * (1 + JITTER)
        dead_try_s = (deadline_s - due_s) / 2
        needs_s = max(1.0, 10 * worst_pause_s) + 4 * trip_p99_s + 0.01
        assert due_s + dead_try_s + needs_s <= deadline_s + 0.002


def test_the_suggested_ttl_stays_within_the_engines_limits() -> None:
    assert ttl.suggest(worst_pause_s=0, trip_p99_s=0, least_ttl_s=7).ttl_s == 8
    assert ttl.suggest(worst_pause_s=0, trip_p99_s=0, most_ttl_s=2.5).ttl_s == 2.5
    assert ttl.suggest(worst_pause_s=100, trip_p99_s=0).ttl_s > 600  # beyond the neat ones


def test_a_ttl_that_is_too_short_too_long_or_not_granted_is_told() -> None:
    suggestion = ttl.suggest(worst_pause_s=0.01, trip_p99_s=0.001)

    def found(ttl_s: float, least_s: float = 0.05, most_s: float | None = None) -> list[tuple[str, str]]:
        return [(one.severity, one.check) for one in ttl.judge(ttl_s, suggestion, least_s, most_s)]

    assert found(15) == [("fine", "ttl")]
    assert found(1) == [("risky", "ttl")]
    assert found(300) == [("note", "ttl")]
    assert found(1, least_s=2) == found(30, most_s=20) == [("risky", "ttl")]


def test_a_lease_that_a_failover_outlasts_is_told_and_how_long_one_would_have_to_be() -> None:
    suggestion = ttl.suggest(worst_pause_s=0.01, trip_p99_s=0.001, failover_s=32)
    assert suggestion.outlasts_s is not None
    told = ttl.judge(15, suggestion, 0.05, None)
    assert [(one.severity, one.check) for one in told] == [("fine", "ttl"), ("note", "failover")]
    assert len(ttl.judge(suggestion.outlasts_s + 1, suggestion, 0.05, None)) == 1


def test_the_memory_engine_has_its_page_too() -> None:
    report = examine(engine_for("memory://"), watch_s=0.01)
    assert [one.check for one in report.findings if one.severity == "note" and one.check == "scope"] == ["scope"]
    assert report.suggestion.ttl_s >= report.suggestion.least_s
