"""The verb ``holdfast choose``, which recommends an engine or a placement algorithm."""

import sys
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, cast

import click

from ..._transport.urls import scheme_of
from ..._util.secret_url import SecretUrl
from ...errors import Misuse
from ...placement import Node
from ...placement.nodes_file import load
from ..choose import algorithms, lock_questions, locks, rings
from ..choose.lock_figures import MeasuredLocks, shipped_lock_figures
from ..choose.lock_questions import LockAnswers
from ..choose.shipped import FigureSource, source
from .keys import stdin_keys
from .measuring import engine_to_measure, machine
from .output import say
from .parameters import FILE, flag_option, own_engine_option
from .questions import all_answers, as_options
from .verbs import VerbGroup

NOTHING_LEFT = 1

HELP = """\
Recommend a lock or a placement of keys, by your requirements and by measured figures.

\b
  holdfast choose lock        # asks some questions
  holdfast choose ring

Your requirements exclude candidates, and the rest are ranked by one criterion after another, in an order that --prefer
sets. A later criterion only breaks ties. Measured figures tie if they are within a factor of 1.5 for locks, or 1.1 for
placement algorithms. The document stores, such as MySQL and DynamoDB, are not ranked.

The output says what is recommended and why, what comes second, and why the other candidates were excluded.
"""

LOCK = """\
Recommend an engine for locks, how to take the lock, and the length of leases.

\b
  holdfast choose lock                                          # asks questions, at a terminal
  holdfast choose lock --machines one --double waste
  holdfast choose lock --machines many --double cell --survive restart,node --running etcd
  holdfast choose lock --machines many --double token --contenders 32 --hold-ms 1 --prefer fast
  holdfast choose lock --machines many --double waste --measure --engine redis://localhost
  holdfast choose lock --machines one --double cell --json

The figures are shipped with holdfast. With --measure, they are measured now on the engine of --engine, or on the
embedded engine in a temporary folder. That takes some seconds and keeps the engine busy, but touches no other locks.
Figures from different machines can only be compared roughly. Flags that you leave out have defaults.

\b
Exit code: 1 if nothing meets all requirements.
"""

RING = """\
Recommend an algorithm that places keys on nodes.

\b
  holdfast choose ring                                          # asks questions, at a terminal
  holdfast choose ring --nodes 10
  holdfast choose ring --nodes 200 --weights yes --lookups batch --prefer fast
  holdfast choose ring --nodes 50 --churn end --agree state
  holdfast choose ring --nodes nodes.toml --measure < keys      # with your nodes and keys
  holdfast choose ring --nodes a,b,c --agree libmemcached --json

The nodes are a number, a list of names, or a file as `holdfast place` reads it; weights and zones are then taken from
the file. The figures are shipped with holdfast, for the closest number of nodes that was measured. With --measure,
they are measured now. Flags that you leave out have defaults.

\b
Exit code: 1 if nothing meets all requirements.
"""


@click.group("choose", cls=VerbGroup, help=HELP)
def command() -> None: ...


@command.command("lock", help=LOCK, short_help="Recommend an engine and settings for locks.")
@as_options(lock_questions.QUESTIONS)
@flag_option(
    "--measure", help="Benchmark locks on your own engine now, instead of using the results that come with holdfast."
)
@own_engine_option("With --measure, benchmark")
@flag_option("--json", "as_json", help="Print the recommendation as JSON.")
def lock(measure: bool, engine: SecretUrl | None, as_json: bool, **given: Any) -> None:
    if engine is not None and not measure:
        raise Misuse("--engine names the server that --measure benchmarks: add --measure, or leave out --engine")
    answers = LockAnswers(**all_answers(lock_questions.QUESTIONS, given))
    measured = shipped_lock_figures()
    if measure:
        measured, answers = _measured_locks(engine, measured, answers)
    advice = locks.advise(answers, measured)
    from . import choose_lock

    (choose_lock.print_json if as_json else choose_lock.show)(advice)
    if advice.choice.best is None:
        sys.exit(NOTHING_LEFT)


def _measured_locks(
    engine: SecretUrl | None, measured: MeasuredLocks, answers: LockAnswers
) -> tuple[MeasuredLocks, LockAnswers]:
    """Measure ``engine``, or a temporary SQLite file.

    Return ``measured`` with the new figures, and ``answers`` with the engine among those that already run.
    """
    from ..choose.measure_locks import measure

    with engine_to_measure(engine) as (url, what):
        keys = deployments_of(url)
        found = measure(url, lambda step: say(f"measuring {what}: {step}"))
    here = dict.fromkeys(keys, found)
    running = answers.running
    if engine is not None and keys[0] != "sqlite":
        running = running | {keys[0]}
    source = FigureSource("measured now", machine())
    return replace(measured, here=here, here_source=source), replace(answers, running=running)


def deployments_of(url: str) -> tuple[str, ...]:
    """Return the deployments that ``url`` may be, the likeliest first. It does not tell, say, whether Redis syncs."""
    kind, _, deployment = scheme_of(url).partition("+")
    if deployment:
        return (deployment,)
    if kind == "postgresql":
        return "postgres", "postgres-standby"
    if kind == "sqlite":
        return ("sqlite",)
    without_tls = kind.removesuffix("s")
    if without_tls in ("zookeeper", "etcd"):
        return (without_tls,)
    return "redis", "redis-synced"


@command.command("ring", help=RING, short_help="Recommend an algorithm that places keys on nodes.")
@click.option(
    "--nodes",
    "-n",
    type=FILE,
    metavar="N|FILE|a,b,c",
    help=(
        "The nodes to place keys on. Give how many there are, a file that lists them, or their names separated "
        "by commas."
    ),
)
@as_options([question for question in rings.QUESTIONS if question.name != "nodes"])
@flag_option(
    "--measure",
    help=(
        "Benchmark the consistent-hashing algorithms now, with your nodes and with keys read from stdin. By "
        "default, the benchmark results that come with holdfast are used."
    ),
)
@flag_option("--json", "as_json", help="Print the recommendation as JSON.")
def ring(nodes: str | None, measure: bool, as_json: bool, **given: Any) -> None:
    named: Mapping[str, Node] = {}
    if nodes is not None:
        named = nodes_of(nodes)
        given["nodes"] = len(named)
        if len({node.weight for node in named.values()}) > 1:
            given["weights"] = given["weights"] or "yes"
        if any(node.zone is not None for node in named.values()):
            given["zones"] = given["zones"] or "yes"
    answers = rings.RingAnswers(**all_answers(rings.QUESTIONS, given))
    if answers.replicas > answers.nodes:
        raise Misuse(
            f"--replicas {answers.replicas} is too many for {answers.nodes} nodes: a key cannot have more "
            "copies than there are nodes"
        )
    advice = rings.advise(answers, _measured_rings(answers, named, measure))
    from . import choose_ring

    (choose_ring.print_json if as_json else choose_ring.show)(advice)
    if advice.choice.best is None:
        sys.exit(NOTHING_LEFT)


MOST_MEASURED = 20_000


def nodes_of(text: str) -> Mapping[str, Node]:
    """Return the nodes of ``--nodes``: a file, a list of names, or a number, for which names are made up."""
    if not text.isdecimal():
        return load(text).nodes
    try:
        count = cast(int, rings.QUESTIONS[0].parse(text))
    except Misuse as wrong:
        raise Misuse(f"--nodes: {wrong}") from None
    return {f"node-{number}": Node() for number in range(count)}


def _measured_rings(answers: rings.RingAnswers, named: Mapping[str, Node], measure: bool) -> rings.RingMeasured:
    if not measure:
        size, found = algorithms.shipped_ring_figures(answers.nodes)
        return rings.RingMeasured(size, found, source("placement"))
    from ..choose.measure_rings import measure as measured

    if answers.nodes > MOST_MEASURED:
        raise Misuse(
            f"--measure works with at most {MOST_MEASURED:,} nodes; leave it out to use the benchmark results "
            "that come with holdfast"
        )
    named = named or nodes_of(str(answers.nodes))
    keys = [key for chunk in stdin_keys() for key in chunk]
    what = f"{len(named)} nodes, {len(keys):,} keys" if keys else f"{len(named)} nodes, whole numbers as keys"
    say(f"measuring {what}")
    found = measured(named, keys, places_as=answers.agree if answers.agree in rings.OTHERS else "")
    return rings.RingMeasured(len(named), found, FigureSource("measured now", f"{machine()}, {what}"))
