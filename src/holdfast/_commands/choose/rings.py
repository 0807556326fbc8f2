"""The questions of `holdfast choose ring`, and how their answers exclude and rank the algorithms."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from ...placement import ALGORITHMS
from .algorithms import CANDIDATES, Algorithm, RingFigures
from .choice import Criterion, RankedChoice, choose
from .question import ask, questions_of
from .shipped import FigureSource

SAME = 1.1
"""Lookup times and memory that differ by less than this factor count as equal."""
SAME_SHARES = 1.02
"""Balances within this factor of each other count as equal."""


@dataclass(frozen=True, slots=True)
class RingAnswers:
    """The answers to `holdfast choose ring`."""

    nodes: int = ask("How many nodes will there be at most?", whole=True, least=1, most=1_000_000)
    weights: str = ask(
        "Should some nodes get more keys than others?",
        {"yes": "yes, according to their weights", "no": "no, all nodes are equal"},
        "no",
    )
    zones: str = ask(
        "Are there zones, such as racks or regions, whose nodes can fail together?",
        {
            "yes": "I want the copies of a key to be in different zones",
            "no": "I do not need the copies of a key in different zones, or I keep only one copy",
        },
        "no",
    )
    replicas: int = ask("How many copies of each key are stored?", default=1, whole=True, least=1, most=1000)
    churn: str = ask(
        "Which nodes may be added or removed?",
        {
            "end": "nodes are numbered like shards, and only the highest-numbered one is ever added or removed",
            "any": "any node may come or go, for example when it fails or is replaced",
        },
        "any",
    )
    holds: str = ask(
        "What do the nodes store?",
        {
            "data": "the nodes store data that must be copied when a key moves to another node",
            "cache": (
                "the nodes hold caches or connections, so it is harmless if a few more keys change nodes than necessary"
            ),
        },
        "data",
    )
    agree: str = ask(
        "Which programs must all map a key to the same node?",
        {
            "names": "programs that know the names of the nodes, but not the order in which they were added",
            "state": (
                "programs that share the hash ring's whole state (to_dict), or that all add and remove nodes in "
                "the same order"
            ),
            "libmemcached": "memcached clients that use libmemcached or a compatible placement",
            "twemproxy": "twemproxy with distribution: ketama",
            "envoy-ring": "Envoy with RING_HASH",
            "envoy-maglev": "Envoy with MAGLEV",
        },
        "names",
    )
    ranges: str = ask(
        "When nodes change, do you need to know which ranges of key hashes move?",
        {
            "yes": "yes, I need the ranges of hashes that move, for example to copy data in bulk",
            "no": "no, I have a list of my keys, or I look up each key's node when I need it",
        },
        "no",
        interactive=False,
    )
    lookups: str = ask("How are keys looked up?", {"one": "one at a time", "batch": "many in one call"}, "one")
    lookup_ns: float = ask(
        "What is your limit, in nanoseconds, for looking up a key's node? (0: no limit)",
        default=0.0,
        interactive=False,
    )
    memory_mb: float = ask(
        "What is your limit, in MB, for the memory of the hash ring or lookup table? (0: no limit)",
        default=0.0,
    )
    excess: float = ask(
        "What is your limit for the busiest node's load, as a multiple of the average load? (0: no limit)",
        default=0.0,
        interactive=False,
    )
    prefer: str = ask(
        "If several algorithms are suitable, which do you prefer?",
        {
            "simple": "the algorithm that is easiest to keep in sync between clients, and has the most features",
            "even": "the algorithm that spreads keys most evenly",
            "fast": "the one with the fastest lookups",
            "small": "the one with the least memory",
        },
        "simple",
        interactive=False,
    )


QUESTIONS = questions_of(RingAnswers)


class RingCandidate(NamedTuple):
    """An algorithm with its figures, if there are any."""

    algorithm: Algorithm
    figures: RingFigures | None


@dataclass(frozen=True, slots=True)
class RingAdvice:
    """The result of `holdfast choose ring`."""

    answers: RingAnswers
    choice: RankedChoice[RingCandidate]
    measured: RingMeasured


class RingMeasured(NamedTuple):
    """The figures of the algorithms for one number of nodes, and their ``source``."""

    nodes: int
    figures: Mapping[str, RingFigures]
    source: FigureSource


def advise(answers: RingAnswers, measured: RingMeasured) -> RingAdvice:
    """Recommend an algorithm."""
    compatible = [algorithm for algorithm in CANDIDATES if answers.agree in OTHERS or not algorithm.places_as]
    found = [RingCandidate(algorithm, measured.figures.get(algorithm.key)) for algorithm in compatible]
    return RingAdvice(answers, choose(found, partial(objections, answers), criteria(answers)), measured)


def _lookup_ns(figures: RingFigures, answers: RingAnswers) -> float:
    return figures.batch_ns if answers.lookups == "batch" else figures.one_ns


def objections(answers: RingAnswers, candidate: RingCandidate) -> Iterator[str]:
    """Yield each reason for which the answers exclude an algorithm."""
    yield from _missing_features(answers, candidate)
    if candidate.figures is not None:
        yield from _exceeded_limits(answers, candidate.figures)


def _missing_features(answers: RingAnswers, candidate: RingCandidate) -> Iterator[str]:
    algorithm, figures = candidate
    kind = ALGORITHMS[algorithm.algorithm]
    if answers.agree in OTHERS and algorithm.places_as != answers.agree:
        yield f"does not place keys as {OTHERS[answers.agree]} does"
    if answers.agree == "names" and kind.ordered:
        yield "its lookups depend on the order in which nodes were added and removed, not only on their names"
    if answers.weights == "yes" and not kind.weighted:
        yield "does not support weights"
    if answers.churn == "any" and not kind.removes_any:
        yield "can only remove the last node"
    if answers.holds == "data" and answers.agree not in OTHERS:
        if not kind.minimal:
            share = figures.strays if figures else 0.0
            yield f"moves keys between nodes that stay{f': {share:.0%} of what moved' if share >= 0.01 else ''}"
        elif algorithm.moves_more_with_zones and answers.zones == "yes" and answers.replicas > 1:
            yield "with replicas in different zones, a change of nodes may move two copies of a key instead of one"
    if answers.ranges == "yes" and not algorithm.ranges:
        yield "cannot tell which ranges of hashes a node has"


def _exceeded_limits(answers: RingAnswers, figures: RingFigures) -> Iterator[str]:
    # A limit of 0 means that there is none.
    if 0 < answers.lookup_ns < (lookup_ns := _lookup_ns(figures, answers)):
        yield f"a lookup takes {lookup_ns:,.3g} ns, but your limit is {answers.lookup_ns:g} ns"
    if 0 < answers.memory_mb < (megabytes := figures.bytes_per_node * answers.nodes / 1e6):
        yield f"takes {megabytes:,.3g} MB of memory, but at most {answers.memory_mb:g} MB are allowed"
    if answers.excess and figures.excess is None:
        yield "how evenly it spreads keys was not measured for so many nodes"
    if 0 < answers.excess < (figures.excess or 0):
        yield f"its busiest node has {figures.excess:.3g} times the average load, but your limit is {answers.excess:g}"


OTHERS = {
    "libmemcached": "libmemcached",
    "twemproxy": "twemproxy",
    "envoy-ring": "Envoy's RING_HASH",
    "envoy-maglev": "Envoy's MAGLEV",
}


def criteria(answers: RingAnswers) -> list[Criterion[RingCandidate]]:
    """Return the criteria, the most important first by ``answers.prefer``."""
    agree = Criterion[RingCandidate](
        "what programs must agree on",
        lambda candidate: candidate.algorithm.to_agree_on,
        lambda number: AGREED[int(number)],
    )
    able = Criterion[RingCandidate](
        "features (weights, removing any node, ranges)",
        lambda candidate: candidate.algorithm.abilities,
        lambda number: f"{number:g} of 3",
        more=True,
    )
    lookup = Criterion[RingCandidate](
        "time for a lookup",
        lambda candidate: candidate.figures and _lookup_ns(candidate.figures, answers),
        lambda ns: f"{ns:,.3g} ns",
        tolerance=SAME,
    )
    even = Criterion[RingCandidate](
        "share of the busiest node",
        lambda candidate: candidate.figures and candidate.figures.excess,
        lambda n: f"{n:.3g} × the average",
        tolerance=SAME_SHARES,
    )
    memory = Criterion[RingCandidate](
        "memory",
        lambda candidate: candidate.figures and candidate.figures.bytes_per_node,
        lambda n: f"{n:,.0f} bytes per node",
        tolerance=SAME,
    )
    orders = {
        "simple": [agree, able, lookup, even],
        "even": [even, lookup, memory],
        "fast": [lookup, even, memory],
        "small": [memory, even, lookup],
    }
    return orders[answers.prefer]


AGREED = ("names", "names and their order", "names, their order and the capacity")
