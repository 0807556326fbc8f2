"""The parts of the bench. Most spikes differ from `RUSH` in one respect, since all combinations would take hours."""

from dataclasses import replace
from typing import NamedTuple

from ..common.parts import Results, say
from ..locks.distant import far_away
from . import crew
from .engines import ENGINES, RushEngine
from .load import FEW, Load
from .outcome import Outcome
from .subjects import OF_TASKS

RUSH = Load(callers=1000, timeout_s=1.0)
LARGEST = replace(RUSH, callers=10_000, timeout_s=5.0, warm_up_s=7.0, measured_s=5.0)
THRONG = replace(RUSH, callers=LARGEST.callers, warm_up_s=4.0)
SPIKES = (
    RUSH,
    replace(RUSH, cancels=True),
    replace(RUSH, timeout_s=None, measured_s=4.0),  # waiters first renew their claims after about 5 s
    replace(RUSH, names=100),
    replace(RUSH, api="threads"),
    Load(api="threads", callers=200, measured_s=1.5),
)
AFTERWARDS = f"{FEW} tasks, {crew.RECOVERY_S:g} s later"
KINDS = ("semaphore", "read-write lock", "rate limit", "once", "try_acquire")
MULTIPLES = (1, 2, 10)
ARRIVAL_TIMEOUT_S = 0.5
"""At twice the lock's rate, the wait in a queue reaches this timeout during the warm-up."""
ROUND_TRIP_S = 0.02
HAND_OVERS = {
    "8 processes": Load(api="threads", processes=8, callers=8, warm_up_s=1.0, measured_s=1.5),
    "4 processes of 8 threads": Load(api="threads", callers=32, measured_s=1.5),
}


class Row(NamedTuple):
    """A spike beside a few callers of the same subject."""

    title: str
    calm: Outcome
    spike: Outcome

    @property
    def ratio(self) -> float:
        return self.spike.served_per_s / self.calm.served_per_s


class _Series:
    """The rows of one server. Each calm load is measured once."""

    def __init__(self, url: str) -> None:
        self.rows: list[Row] = []
        self._url = url
        self._calm: dict[Load, Outcome] = {}

    def calm(self, load: Load) -> Outcome:
        few = load.calm()
        if few not in self._calm:
            self._calm[few] = crew.measure(self._url, few)
            if not self._calm[few].served_per_s:
                raise RuntimeError(f"not even a few callers were served: {self._calm[few]}")
        return self._calm[few]

    def add(self, load: Load, title: str = "") -> None:
        self._note(Row(title or str(load), self.calm(load), crew.measure(self._url, load)))

    def add_arrivals(self, like: Load, is_quick: bool) -> None:
        arriving = replace(like, callers=0, timeout_s=ARRIVAL_TIMEOUT_S, measured_s=1.5)
        for multiple in MULTIPLES[-1:] if is_quick else MULTIPLES:
            load = replace(arriving, arrivals_per_s=multiple * self.calm(like).served_per_s)
            self.add(load, f"arrivals at {multiple} ×")

    def add_with_recovery(self, load: Load) -> None:
        calm = self.calm(load)
        spike, afterwards = crew.measure_with_recovery(self._url, load)
        self._note(Row(str(load), calm, spike))
        if afterwards is None:
            spike.errors["spike that did not end"] += 1
        else:
            self._note(Row(AFTERWARDS, calm, afterwards))

    def _note(self, row: Row) -> None:
        say(f"  {row.spike.load.subject}: {row.title}: {row.spike.served_per_s:,.0f}/s, {row.ratio:.2f} ×")
        self.rows.append(row)


def locks(engine: RushEngine, is_quick: bool) -> list[Row]:
    spikes = [RUSH] if is_quick else SPIKES
    with engine.serve() as url:
        series = _Series(url)
        # A new server is slow at first, and so is one that clears up after a spike. Both would flatter the ratios.
        crew.measure(url, RUSH.calm())
        for load in reversed(spikes):
            series.calm(load)
        for load in spikes:
            series.add(load)
        series.add_arrivals(RUSH, is_quick)
        series.add(THRONG)
        series.add_with_recovery(LARGEST)
    return series.rows


def production(engine: RushEngine) -> list[Row]:
    """Measure the hardest spikes with the guide's settings for production, and the hook for Prometheus."""
    like = replace(RUSH, subject="lock for production")
    with engine.serve() as url:
        series = _Series(url)
        crew.measure(url, RUSH.calm())  # a new server is slow at first
        series.calm(like)
        series.add(replace(like, names=100))
        series.add_arrivals(like, is_quick=True)
        series.add(replace(THRONG, subject=like.subject))
    return series.rows


def short_rush(engine: RushEngine) -> list[Row]:
    with engine.serve() as url:
        series = _Series(url)
        series.add_with_recovery(RUSH)
    return series.rows


def peers(engine: RushEngine, is_quick: bool) -> list[Row]:
    with engine.serve() as url:
        series = _Series(url)
        crew.measure(url, RUSH.calm())  # a new server is slow at first
        for peer in engine.peers:
            load = replace(RUSH, subject=peer, api="tasks" if peer in OF_TASKS else "threads")
            series.add_arrivals(load, is_quick)
    return series.rows


def kinds(engine: RushEngine) -> list[Row]:
    with engine.serve() as url:
        series = _Series(url)
        for kind in KINDS:
            if kind not in engine.lacks:
                series.add(
                    replace(RUSH, subject=kind, timeout_s=None if kind == "try_acquire" else RUSH.timeout_s), kind
                )
    return series.rows


def trips(engine: RushEngine) -> dict[str, float]:
    """Return the round trips of a hand-over, for each of `HAND_OVERS`."""
    found = {}
    with engine.serve() as near, far_away(near, ROUND_TRIP_S / 2) as url:
        for title, load in HAND_OVERS.items():
            outcome = crew.measure(url, load, has_bystander=False)
            if outcome.errors or outcome.overlaps:
                raise RuntimeError(f"the lock has failed among {title}: {outcome}")
            found[title] = (outcome.hand_over_s or float("inf")) / ROUND_TRIP_S
    return found


def of_part(results: Results, part: str) -> Results:
    """Return the results of one of the functions above, by the engine's name."""
    return {name: results[f"{part}-{name}"] for name in ENGINES if f"{part}-{name}" in results}
