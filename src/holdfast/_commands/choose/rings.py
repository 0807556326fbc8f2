"""The questions of `holdfast choose ring`, and how their answers exclude and rank the algorithms."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from ...placement import ALGORITHMS
from .algorithms import CANDIDATES, Algorithm, RingFigures
from .choice import Criterion, RankedChoice, Rule, choose
from .question import Question
from .shipped import FigureSource

QUESTIONS = (
    Question("nodes", "How many nodes will there be at most?", whole=True, least=1, most=1_000_000),
    Question(
        "weights",
        "Should some nodes get more keys than others?",
        {"yes": "yes, according to their weights", "no": "no, all nodes are equal"},
        "no",
    ),
    Question(
        "zones",
        "Are there zones, such as racks or regions, whose nodes can fail together?",
        {
            "yes": "I want the copies of a key to be in different zones",
            "no": "I do not need the copies of a key in different zones, or I keep only one copy",
        },
        "no",
    ),
    Question("replicas", "How many copies of each key are stored?", default=1, whole=True, least=1, most=1000),
    Question(
        "churn",
        "Which nodes may be added or removed?",
        {
            "end": "nodes are numbered like shards, and only the highest-numbered one is ever added or removed",
            "any": "any node may come or go, for example when it fails or is replaced",
        },
        "any",
    ),
    Question(
        "holds",
        "What do the nodes store?",
        {
            "data": "the nodes store data that must be copied when a key moves to another node",
            "cache": (
                "the nodes hold caches or connections, so it is harmless if a few more keys change nodes than necessary"
            ),
        },
        "data",
    ),
    Question(
        "agree",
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
    ),
    Question(
        "ranges",
        "When nodes change, do you need to know which ranges of key hashes move?",
        {
            "yes": "yes, I need the ranges of hashes that move, for example to copy data in bulk",
            "no": "no, I have a list of my keys, or I look up each key's node when I need it",
        },
        "no",
        interactive=False,
    ),
    Question("lookups", "How are keys looked up?", {"one": "one at a time", "batch": "many in one call"}, "one"),
    Question(
        "lookup_ns",
        "What is your limit, in nanoseconds, for looking up a key's node? (0: no limit)",
        default=0.0,
        interactive=False,
    ),
    Question(
        "memory_mb",
        "What is your limit, in MB, for the memory of the hash ring or lookup table? (0: no limit)",
        default=0.0,
    ),
    Question(
        "excess",
        "What is your limit for the busiest node's load, as a multiple of the average load? (0: no limit)",
        default=0.0,
        interactive=False,
    ),
    Question(
        "prefer",
        "If several algorithms are suitable, which do you prefer?",
        {
            "simple": "the algorithm that is easiest to keep in sync between clients, and has the most features",
            "even": "the algorithm that spreads keys most evenly",
            "fast": "the one with the fastest lookups",
            "small": "the one with the least memory",
        },
        "simple",
        interactive=False,
    ),
)

SAME = 1.1
"""Lookup times and memory that differ by less than this factor count as equal."""
SAME_SHARES = 1.02
"""Balances within this factor of each other count as equal."""


@dataclass(frozen=True, slots=True)
class RingAnswers:
    """The answers to `holdfast choose ring`."""

    nodes: int
    weights: str
    zones: str
    replicas: int
    churn: str
    holds: str
    agree: str
    ranges: str
    lookups: str
    lookup_ns: float
    memory_mb: float
    excess: float
    prefer: str


class RingCandidate(NamedTuple):
    """An algorithm with its figures, if there are any."""

    algorithm: Algorithm
    figures: RingFigures | None
    lookup_ns: float | None
    """The time to look up one key, in bulk if the user will do so. None if it was not measured."""


@dataclass(frozen=True, slots=True)
class RingAdvice:
    """The result of `holdfast choose ring`."""

    answers: RingAnswers
    choice: RankedChoice[RingCandidate]
    measured_nodes: int
    """How many nodes were used in the benchmarks on which this advice is based."""
    source: FigureSource
    warnings: tuple[str, ...] = ()


class RingMeasured(NamedTuple):
    """The figures of the algorithms for one number of nodes, and their ``source``."""

    nodes: int
    figures: Mapping[str, RingFigures]
    source: FigureSource


def advise(answers: RingAnswers, measured: RingMeasured) -> RingAdvice:
    """Recommend an algorithm."""
    compatible = [one for one in CANDIDATES if answers.agree in OTHERS or not one.places_as]
    found: list[RingCandidate] = []
    for one in compatible:
        figures = measured.figures.get(one.key)
        found.append(RingCandidate(one, figures, figures and _lookup_ns(figures, answers)))
    choice = choose(found, rules(answers), criteria(answers))
    best = choice.best
    warnings = [best.algorithm.note] if best and best.algorithm.note else []
    return RingAdvice(answers, choice, measured.nodes, measured.source, tuple(warnings))


def _lookup_ns(figures: RingFigures, answers: RingAnswers) -> float:
    return figures.batch_ns if answers.lookups == "batch" else figures.one_ns


def rules(answers: RingAnswers) -> list[Rule[RingCandidate]]:
    """Return the rules that the answers imply."""

    def compatible(one: RingCandidate) -> str | None:
        if answers.agree in OTHERS and one.algorithm.places_as != answers.agree:
            return f"does not place keys as {OTHERS[answers.agree]} does"
        return None

    def order(one: RingCandidate) -> str | None:
        if answers.agree == "names" and ALGORITHMS[one.algorithm.algorithm].ordered:
            return "its lookups depend on the order in which nodes were added and removed, not only on their names"
        return None

    def weights(one: RingCandidate) -> str | None:
        weighted = ALGORITHMS[one.algorithm.algorithm].weighted
        return "does not support weights" if answers.weights == "yes" and not weighted else None

    def churn(one: RingCandidate) -> str | None:
        removes = ALGORITHMS[one.algorithm.algorithm].removes_any
        return "can only remove the last node" if answers.churn == "any" and not removes else None

    def moves(one: RingCandidate) -> str | None:
        if answers.holds == "cache" or answers.agree in OTHERS:
            return None
        if not ALGORITHMS[one.algorithm.algorithm].minimal:
            share = one.figures.strays if one.figures else 0.0
            return f"moves keys between nodes that stay{f': {share:.0%} of what moved' if share >= 0.01 else ''}"
        if one.algorithm.moves_more_with_zones and answers.zones == "yes" and answers.replicas > 1:
            return "with replicas in different zones, a change of nodes may move two copies of a key instead of one"
        return None

    def ranges(one: RingCandidate) -> str | None:
        return (
            "cannot tell which ranges of hashes a node has"
            if answers.ranges == "yes" and not one.algorithm.ranges
            else None
        )

    def lookup(one: RingCandidate) -> str | None:
        if answers.lookup_ns and one.lookup_ns is not None and one.lookup_ns > answers.lookup_ns:
            return f"a lookup takes {one.lookup_ns:,.3g} ns, but your limit is {answers.lookup_ns:g} ns"
        return None

    def memory(one: RingCandidate) -> str | None:
        megabytes = one.figures.bytes_per_node * answers.nodes / 1e6 if one.figures else 0.0
        if answers.memory_mb and megabytes > answers.memory_mb:
            return f"takes {megabytes:,.3g} MB of memory, but at most {answers.memory_mb:g} MB are allowed"
        return None

    def even(one: RingCandidate) -> str | None:
        if not answers.excess or one.figures is None:
            return None
        if one.figures.excess is None:
            return "how evenly it spreads keys was not measured for so many nodes"
        if one.figures.excess > answers.excess:
            return (
                f"its busiest node has {one.figures.excess:.3g} times the average load, but your limit is "
                f"{answers.excess:g}"
            )
        return None

    return [
        Rule("compatible", compatible), Rule("order", order), Rule("weights", weights), Rule("churn", churn),
        Rule("moves", moves), Rule("ranges", ranges), Rule("lookup", lookup), Rule("memory", memory),
        Rule("even", even),
    ]  # fmt: skip


OTHERS = {
    "libmemcached": "libmemcached",
    "twemproxy": "twemproxy",
    "envoy-ring": "Envoy's RING_HASH",
    "envoy-maglev": "Envoy's MAGLEV",
}


def criteria(answers: RingAnswers) -> list[Criterion[RingCandidate]]:
    """Return the criteria, the most important first by ``answers.prefer``."""
    agree = Criterion[RingCandidate](
        "what programs must agree on", lambda one: one.algorithm.to_agree_on, lambda number: AGREED[int(number)]
    )
    able = Criterion[RingCandidate](
        "features (weights, removing any node, ranges)",
        lambda one: one.algorithm.abilities,
        lambda number: f"{number:g} of 3",
        more=True,
    )
    lookup = Criterion[RingCandidate](
        "time for a lookup", lambda one: one.lookup_ns, lambda ns: f"{ns:,.3g} ns", tolerance=SAME
    )
    even = Criterion[RingCandidate](
        "share of the busiest node",
        lambda one: one.figures and one.figures.excess,
        lambda n: f"{n:.3g} × the average",
        tolerance=SAME_SHARES,
    )
    memory = Criterion[RingCandidate](
        "memory",
        lambda one: one.figures and one.figures.bytes_per_node,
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
