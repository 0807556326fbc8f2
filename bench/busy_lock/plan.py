"""The parts of the bench. In each round, every subject runs once, and only those runs are compared."""

import contextlib
import itertools
import statistics
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

import holdfast

from ..common import in_turns
from ..common.parts import say
from ..locks.distant import far_away
from ..peers import engine as engine_of_peers
from ..rush.engines import ENGINES
from . import crew, peers
from .crew import Crew, Round, Subject
from .job import OF_HOLDFAST, Api, Kind, Setting

OWN_SOURCE = Path(holdfast.__file__).parents[1]
LIMIT = "limit"
LOCK = "holdfast"
STICKY = "holdfast, sticky"
BATCHED = "holdfast, batched"
CONTENTION_S = 0.5
MANY_CALLERS = 100
MANY_CALLERS_S = 1.5
"""So many callers may time out, which a round shorter than their timeout would not show."""
SUMMARY_THREADS = 4
"""The smallest load that is measured, and the one at which holdfast gains least over the peers."""
LOOP_S = 1.0
HTTP_S = 2.0
WARM_UP_S = 0.5
LOOPING_PROCESSES = 32
LOOP_TIMEOUT_S = 30.0
TIMER_SLACK_S = 60e-6
"""How much later than asked the relay wakes up."""


@dataclass(frozen=True, kw_only=True)
class Choice:
    """What to measure. The defaults are those of a full run, and None leaves a value to each part."""

    apis: Sequence[Api] = ("threads", "asyncio")
    delays_ms: Sequence[float] = (0.0, 0.5)
    callers: Sequence[int] = (4, 32, 200)
    multiples: Sequence[float] = (1.0, 3.0)
    calm_per_s: float | None = None
    rounds: int = 5
    seconds: float | None = None
    kinds: Sequence[Kind] | None = None
    trees: Mapping[str, Path] = field(default_factory=dict)
    """Further source trees, by their labels."""
    mixes: bool = False
    """Whether each further tree also shares a lock with this one."""


class Comparison(NamedTuple):
    """The rounds of all subjects under one condition, by the subjects' titles."""

    engine: str
    condition: str
    rounds: Mapping[str, Sequence[Round]]
    delay_ms: float = 0.0
    multiple: float = 0.0

    @property
    def peer(self) -> str:
        return peers.TITLES[self.engine]

    @property
    def by_hand(self) -> str:
        return by_hand_title(self.engine)

    def ratios(self, title: str, other: str) -> list[float]:
        """Return a subject's sales divided by the other's, for each round in which the other sold anything."""
        if title not in self.rounds or other not in self.rounds:
            return []
        pairs = zip(self.rounds[title], self.rounds[other], strict=True)
        return [ours.sales_per_s / theirs.sales_per_s for ours, theirs in pairs if theirs.sales_per_s]

    def faults(self, title: str) -> Counter[str]:
        return sum((measured.faults for measured in self.rounds[title]), Counter[str]())


def by_hand_title(engine: str) -> str:
    return f"{peers.TITLES[engine]}, batched by hand"


def subjects(engine: str, usual: Sequence[Kind], choice: Choice) -> dict[str, Subject]:
    """Return the subjects by their titles. holdfast's locks are there once for each source tree and each mix."""
    titles = {
        "peer": peers.TITLES[engine],
        "by-hand": by_hand_title(engine),
        "limit": LIMIT,
        "lock": LOCK,
        "sticky": STICKY,
        "batched": BATCHED,
        "none": "no lock",
    }
    found = {}
    for kind in choice.kinds or usual:
        found[titles[kind]] = Subject(kind, (OWN_SOURCE,))
        if kind in OF_HOLDFAST:
            for label, source in choice.trees.items():
                found[f"{titles[kind]} ({label})"] = Subject(kind, (source,))
                if choice.mixes:
                    found[f"{titles[kind]} (mixed with {label})"] = Subject(kind, (OWN_SOURCE, source))
    return found


def contention(engine: str, choice: Choice) -> Iterator[Comparison]:
    """Compare two processes of many callers, each of which sells an item under the lock."""
    compared = subjects(engine, ("peer", "lock", "limit"), choice)
    with contextlib.ExitStack() as stack:
        near_stock = stack.enter_context(ENGINES["redis"].serve())
        near_lock = near_stock if engine == "redis" else stack.enter_context(ENGINES[engine].serve())
        for delay_ms in choice.delays_ms:
            with _delayed(near_lock, delay_ms) as lock_url, _delayed(near_stock, delay_ms) as stock_url:
                for api, callers in itertools.product(choice.apis, choice.callers):
                    setting = Setting(engine=engine, lock_url=lock_url, stock_url=stock_url, api=api, callers=callers)
                    seconds = choice.seconds or (MANY_CALLERS_S if callers >= MANY_CALLERS else CONTENTION_S)
                    rounds = in_loops(compared, setting, choice.rounds, seconds)
                    yield Comparison(engine, f"{delay_ms:g} ms, {api}, 2 × {callers}", rounds, delay_ms=delay_ms)


def summary(choice: Choice) -> Iterator[Comparison]:
    """Compare the plain and the sticky lock with each engine's peer, in processes with a few threads."""
    kinds = choice.kinds or ("peer", "lock", "sticky")
    usual = replace(choice, apis=("threads",), callers=(SUMMARY_THREADS,), kinds=kinds)
    for engine in peers.TITLES:
        for comparison in contention(engine, usual):
            yield comparison._replace(condition=f"{ENGINES[engine].title}, {comparison.delay_ms:g} ms")


def loop(choice: Choice) -> Iterator[Comparison]:
    """Compare many processes of one thread, which do nothing under the lock."""
    compared = subjects("redis", ("peer", "lock", "sticky"), choice)
    with ENGINES["redis"].serve() as url:
        setting = Setting(
            engine="redis",
            lock_url=url,
            stock_url=None,
            api="threads",
            processes=LOOPING_PROCESSES,
            timeout_s=LOOP_TIMEOUT_S,
        )
        rounds = in_loops(compared, setting, choice.rounds, choice.seconds or LOOP_S)
        yield Comparison("redis", f"{LOOPING_PROCESSES} processes", rounds)


def http(choice: Choice) -> Iterator[Comparison]:
    """Compare shops whose orders arrive at random, at multiples of the calm rate."""
    compared = subjects("redis", ("peer", "lock"), choice)
    count = choice.rounds
    seconds = choice.seconds or HTTP_S
    with ENGINES["redis"].serve() as url:
        setting = Setting(engine="redis", lock_url=url, stock_url=url, api="http")
        calm_per_s = choice.calm_per_s
        if calm_per_s is None:
            # All loads follow from this rate, so one disturbed round must not set it.
            rounds = over_http({LOCK: Subject("lock", (OWN_SOURCE,))}, setting, None, min(3, count), seconds)
            calm_per_s = statistics.median(measured.sales_per_s for measured in rounds[LOCK])
            yield Comparison("redis", "calm", rounds)
        for multiple in choice.multiples:
            rounds = over_http(compared, setting, multiple * calm_per_s, count, seconds)
            yield Comparison("redis", f"{multiple:g} × {calm_per_s:,.0f} orders/s", rounds, multiple=multiple)


def in_loops(compared: Mapping[str, Subject], setting: Setting, count: int, seconds: float) -> dict[str, list[Round]]:
    """Measure ``count`` rounds after one of warm-up."""
    with warm_crews(compared, setting) as crews:
        return take_turns(crews, count, seconds)


@contextlib.contextmanager
def warm_crews(compared: Mapping[str, Subject], setting: Setting) -> Iterator[dict[str, Crew]]:
    """Start the processes of all subjects, and warm them up. A subject's processes idle while others run."""
    with contextlib.ExitStack() as stack:
        crews = {title: stack.enter_context(crew.started(subject, setting)) for title, subject in compared.items()}
        for running in crews.values():
            running.wait_until_ready()
        for title, running in crews.items():
            settle_s = engine_of_peers(setting.engine).settle_s if compared[title].kind in OF_HOLDFAST else 0.0
            running.warm_up(max(WARM_UP_S, settle_s))
        yield crews


def take_turns(
    crews: Mapping[str, Crew], count: int, seconds: float, callers: int | None = None
) -> dict[str, list[Round]]:
    """Measure ``count`` rounds, in each of which every crew runs once."""
    rounds: dict[str, list[Round]] = {title: [] for title in crews}
    for round_number in range(count):
        for title, running in in_turns(crews, round_number):
            rounds[title].append(running.call_in_loops(seconds, callers))
    return rounds


def over_http(
    compared: Mapping[str, Subject], setting: Setting, per_s: float | None, count: int, seconds: float
) -> dict[str, list[Round]]:
    """Measure ``count`` rounds, each on new workers. With None, a few customers order as fast as they are served."""
    rounds: dict[str, list[Round]] = {title: [] for title in compared}
    for round_number in range(count):
        for title, subject in in_turns(compared, round_number):
            with crew.started(subject, setting) as running:
                rounds[title].append(running.take_orders(per_s, seconds))
            say(f"    {title}: {rounds[title][-1].sales_per_s:,.0f}/s")
    return rounds


def _delayed(url: str, delay_ms: float) -> contextlib.AbstractContextManager[str]:
    """Yield a URL on which each round trip takes ``delay_ms`` longer, besides the relay's own work."""
    if not delay_ms:
        return contextlib.nullcontext(url)
    return far_away(url, max(0.0, delay_ms / 1e3 / 2 - TIMER_SLACK_S))
