"""The two parts of the bench: a sale at the load that saturates batching, and a lone caller."""

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ..busy_lock import plan as busy_lock
from ..busy_lock.crew import Crew, Round
from ..busy_lock.job import Api, Kind, Setting
from ..busy_lock.plan import BATCHED, Comparison
from ..rush.engines import ENGINES

LOADS = (32, 64, 128, 256, 512, 1024, 2048)
"""The callers of each process, in the order in which they are tried."""
LEAST_GAIN = 1.1
FLAT_STEPS = 2
"""Batching is saturated at a load if so many doublings of it all raise the sales by less than `LEAST_GAIN`."""
STEP_S = 0.25
TIMEOUT_S = 0.5
"""After a round, the unbatched subjects need up to this long to get rid of their waiters."""
SALE_KINDS: tuple[Kind, ...] = ("peer", "lock", "by-hand", "batched")
SALE_ROUNDS = 3
SALE_S = 0.4
LONE_ROUNDS = 5
LONE_S = 0.2
LONE_TIMEOUT_S = 30.0


@dataclass(frozen=True, kw_only=True)
class Choice:
    """What to measure. The defaults are those of a full run, and None leaves a value to each part."""

    apis: Sequence[Api] = ("http", "asyncio", "threads")
    commits_ms: Sequence[float] = (0.0, 2.0)
    callers: int | None = None
    """The callers of each process in a sale, instead of the number that saturates batching."""
    rounds: int | None = None
    seconds: float | None = None


class Ramp(NamedTuple):
    """The rounds of ``batched`` under a rising load, by the callers of each process."""

    steps: Mapping[int, Round]

    @property
    def saturating(self) -> int | None:
        """The least load at which batching is saturated, if there is one."""
        rates = [step.sales_per_s for step in self.steps.values()]
        for number, callers in enumerate(self.steps):
            later = rates[number + 1 :]
            if len(later) >= FLAT_STEPS and max(later) < LEAST_GAIN * rates[number]:
                return callers
        return None


class Cell(NamedTuple):
    """All subjects under one condition."""

    api: Api
    comparison: Comparison
    commit_ms: float = 0.0
    callers: int = 1
    ramp: Ramp = Ramp({})

    def faults(self, title: str) -> Counter[str]:
        steps = self.ramp.steps.values() if title == BATCHED else ()
        return sum((step.faults for step in steps), self.comparison.faults(title))


def raise_load(measure: Callable[[int], Round]) -> Ramp:
    """Measure one load after the other, until batching is saturated or the loads run out."""
    steps: dict[int, Round] = {}
    for callers in LOADS:
        steps[callers] = measure(callers)
        if Ramp(steps).saturating:
            break
    return Ramp(steps)


def sale(engine: str, choice: Choice) -> Iterator[Cell]:
    """Compare two processes whose callers buy again and again."""
    compared = busy_lock.subjects(engine, SALE_KINDS, busy_lock.Choice())
    with contextlib.ExitStack() as stack:
        stock_url = stack.enter_context(ENGINES["redis"].serve())
        lock_url = stock_url if engine == "redis" else stack.enter_context(ENGINES[engine].serve())
        for api in choice.apis:
            setting = Setting(
                engine=engine, lock_url=lock_url, stock_url=stock_url, api=api, callers=4, timeout_s=TIMEOUT_S
            )
            with busy_lock.warm_crews(compared, setting) as crews:
                for commit_ms in choice.commits_ms:
                    yield _at_saturation(crews, setting, commit_ms, choice)


def _at_saturation(crews: Mapping[str, Crew], setting: Setting, commit_ms: float, choice: Choice) -> Cell:
    for crew in crews.values():
        crew.set_commit(commit_ms / 1e3)
    ramp = Ramp({}) if choice.callers else raise_load(lambda callers: crews[BATCHED].call_in_loops(STEP_S, callers))
    callers = choice.callers or ramp.saturating or LOADS[-1]
    # Or the ramp would have warmed up only one of the two batching subjects at this load.
    crews[busy_lock.by_hand_title(setting.engine)].warm_up(STEP_S, callers)
    rounds = busy_lock.take_turns(crews, choice.rounds or SALE_ROUNDS, choice.seconds or SALE_S, callers)
    condition = f"{'HTTP' if setting.api == 'http' else setting.api}, {commit_ms:g} ms"
    comparison = Comparison(setting.engine, condition, rounds)
    return Cell(setting.api, comparison, commit_ms=commit_ms, callers=callers, ramp=ramp)


def lone(engine: str, choice: Choice) -> Iterator[Cell]:
    """Compare one caller in one process. It does nothing under the lock, so that no work hides the difference."""
    compared = busy_lock.subjects(engine, ("lock", "batched"), busy_lock.Choice())
    with ENGINES[engine].serve() as url:
        for api in choice.apis:
            if api == "http":
                continue
            setting = Setting(
                engine=engine, lock_url=url, stock_url=None, api=api, processes=1, timeout_s=LONE_TIMEOUT_S
            )
            rounds = busy_lock.in_loops(compared, setting, choice.rounds or LONE_ROUNDS, choice.seconds or LONE_S)
            yield Cell(api, Comparison(engine, api, rounds))
