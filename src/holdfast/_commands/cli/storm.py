"""The verb ``holdfast storm``, which tests an engine and its clients under faults."""

import contextlib
import os
import secrets
import signal
import sys
import time
from collections.abc import Callable, Generator, Sequence
from pathlib import Path
from typing import NamedTuple

import click

from ...engines import engine_for
from ...errors import HoldfastError, Misuse, Unsupported
from ...lab import report
from ...lab.clusters.catalog import CLUSTERS, scenarios
from ...lab.clusters.events import EVENTS
from ...lab.clusters.scenario import run_scenarios
from ...lab.rivals import RIVALS
from ...lab.rivals.beside import ENDURED, beside
from ...lab.servers import NotInstalled
from ...lab.storm.addresses import is_local
from ...lab.storm.crew import Interrupted
from ...lab.storm.plan import FAULTS, StormPlan
from ...lab.storm.storm import StormOutcome, impossible_faults, run, unsupported_workloads
from ...lab.storm.targets import SITES, TTL_S, StormTarget, existing_target, started_target
from ...lab.storm.workloads import WORKLOADS
from ..core_access import unset_sigterm_variable
from ..processes.signals import ENDING, handling
from .output import say, show_line
from .parameters import URL, DurationType, flag_option, list_option, names_of, number_option, time_option
from .questions import at_a_terminal
from .verbs import Verb

HELP = """\
Test an engine under faults: several processes use locks while they, their network and the servers are disturbed. Then
all faults are repaired, and everything that the processes recorded is checked.

\b
  holdfast storm                                          # SQLite and Redis; servers are started for the test
  holdfast storm --engine postgres --for 10m              # or another of the engines below
  holdfast storm --engine redis://localhost --for 60s     # your engine; only processes of the test are disturbed
  holdfast storm --workload counter,set --faults pause,kill --seed 7
  holdfast storm --rival redis-py,kazoo                   # other libraries' locks under the same faults
  holdfast storm --cluster sentinel --event failover      # a real cluster, and what happens to it

Engines that can be started: {places}.

Clusters: {clusters}. Each event takes about a minute, and writes result.json.

\b
Workloads:
{workloads}
\b
Faults:
{faults}
\b
Events of clusters:
{events}
\b
Rivals:
{rivals}
The folder of --out gets report.html, and for each engine history.jsonl (all events), verdicts.json, and the records of
each process (raw/). The clocks of servers and the clocks that measure leases are not changed, since that would need
root or libfaketime.

\b
Exit code: 1 if a guarantee was broken. Ctrl-C repairs all faults and ends the test.
"""

DEFAULT_ENGINES = ("sqlite", "redis")
"""The engines that are tested if none is named."""


class StormRequest(NamedTuple):
    """The storm that the user asks for. ``workloads`` and ``faults`` are None if the user has named none."""

    workloads: list[str] | None
    faults: list[str] | None
    seconds: float
    members: int
    seed: int
    ttl_s: float


def _listed(known: dict[str, str]) -> str:
    """Format names and their descriptions for ``--help``."""
    return "".join(f"  {name:17} {text}\n" for name, text in known.items())


@click.command(
    "storm",
    cls=Verb,
    help=HELP.format(
        places=", ".join(SITES),
        clusters=", ".join(CLUSTERS),
        events=_listed({name: event.title for name, event in EVENTS.items()}),
        rivals=_listed({name: rival.note for name, rival in RIVALS.items()}),
        workloads=_listed({name: kind.title for name, kind in WORKLOADS.items()}),
        faults=_listed(
            {name: fault.what + ("" if fault.default else "; only if it is named") for name, fault in FAULTS.items()}
        ),
    ),
)
@click.option(
    "--engine",
    "engines",
    type=URL,
    multiple=True,
    metavar="NAME|URL",
    help=(
        "The engine to test: a name to start a test server of that kind, or the URL of your own server. "
        "Repeatable.  [default: sqlite, redis]"
    ),
)
@time_option(
    "--for",
    "seconds",
    type=DurationType(most=7 * 86400, above_zero=True),
    default="60s",
    help="Run the test for TIME on each engine.",
)
@list_option("--workload", "workloads", type=names_of(WORKLOADS), help="Run only these workloads, separated by commas.")
@list_option(
    "--faults",
    type=names_of(("none", *FAULTS)),
    help="Inject only these faults, separated by commas. Give 'none' to inject no faults.",
)
@number_option("--members", type=click.IntRange(1, 100), default=5, help="Start N members: processes that use locks.")
@number_option(
    "--seed",
    type=click.IntRange(0),
    help="Cause the same faults at the same times as an earlier test with the seed N.  [default: random]",
)
@time_option(
    "--ttl",
    type=DurationType(most=7 * 86400, above_zero=True),
    help="The length (TTL) of the leases, raised to the engine's minimum.  [default: 2s; on clusters, 15s]",
)
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    help="Write the results to this folder.  [default: a new one in the current folder]",
)
@list_option(
    "--rival",
    "rivals",
    type=names_of(RIVALS),
    help="Compare holdfast with these other lock libraries, by running the same fault-injection test on each.",
)
@list_option(
    "--cluster", "clusters", type=names_of(CLUSTERS), help="Start these clusters, and put each through events."
)
@list_option("--event", "events", type=names_of(EVENTS), help="Put clusters through only these events.")
@flag_option("--yes", help="Do not ask for confirmation before testing an engine that runs on another machine.")
def command(
    engines: Sequence[str],
    seconds: float,
    workloads: list[str] | None,
    faults: list[str] | None,
    members: int,
    seed: int | None,
    ttl: float | None,
    out: Path | None,
    rivals: list[str] | None,
    clusters: list[str] | None,
    events: list[str] | None,
    yes: bool,
) -> None:
    if os.name != "posix":
        raise Unsupported("holdfast storm needs a system with POSIX signals, to pause processes")
    seed = secrets.randbelow(1_000_000) if seed is None else seed
    folder = out or Path(f"holdfast-storm-{time.strftime('%Y%m%d-%H%M%S')}-{seed}")
    request = StormRequest(
        workloads=workloads, faults=faults, seconds=seconds, members=members, seed=seed, ttl_s=ttl or TTL_S
    )
    if clusters or events:
        if engines or workloads or faults or rivals:
            raise Misuse("--cluster and --event cannot be combined with --engine, --workload, --faults or --rival")
        kept_guarantees = storm_clusters(clusters, events, ttl, folder)
    elif rivals is not None:
        if engines or workloads:
            raise Misuse(
                "--rival cannot be combined with --engine or --workload: it tests another library's lock, "
                "and uses a fixed engine and workload for that"
            )
        kept_guarantees = storm_rivals(rivals, request, folder)
    else:
        kept_guarantees = storm_engines(engines, request, folder, is_confirmed=yes)
    sys.exit(not kept_guarantees)


def storm_clusters(clusters: list[str] | None, events: list[str] | None, ttl_s: float | None, folder: Path) -> bool:
    """Put clusters through events, and return whether all guarantees were kept."""
    check_new([folder / "-".join(scenario) for scenario in scenarios(clusters, events)])
    with delayed_interrupts() as check:
        return run_scenarios(scenarios(clusters, events), folder, ttl_s, check, click.echo)


def storm_rivals(rivals: list[str], request: StormRequest, folder: Path) -> bool:
    """Test other libraries' locks beside holdfast's, and return whether holdfast kept its guarantees."""
    check_new([folder / engine for engine in {RIVALS[name].engine for name in rivals}])
    with delayed_interrupts() as check:
        faults = tuple(name for name in request.faults or ENDURED if name != "none")
        plan = StormPlan(("counter",), faults, request.seconds, request.members, request.seed)
        kept_guarantees = beside(rivals, plan, request.ttl_s, folder, check, say, click.echo)
    show_line(f"the report: {report.write(folder)}")
    return kept_guarantees


def storm_engines(named: Sequence[str], request: StormRequest, folder: Path, *, is_confirmed: bool) -> bool:
    """Test each of the ``named`` engines, or else the default ones. Return whether all guarantees were kept."""
    for name in named:
        if name not in SITES:
            ask_first(name, is_confirmed)
    engines = named or DEFAULT_ENGINES
    # A URL is no name for a folder, and may contain a password.
    folders = [folder / (name if name in SITES else f"engine-{number}") for number, name in enumerate(engines, 1)]
    check_new(folders)
    outcomes: list[StormOutcome] = []
    with delayed_interrupts() as check:
        for name, engine_folder in zip(engines, folders, strict=True):
            with contextlib.ExitStack() as servers:
                target = prepared(name, request.ttl_s, servers, is_default=not named)
                if target is None:
                    continue
                plan = planned(target, request)
                say(
                    f"{target.title}: {request.members} members, workloads: {', '.join(plan.workloads)}; "
                    f"{request.seconds:g} s, seed {request.seed}"
                )
                outcome = run(plan, target, engine_folder, check, say)
                outcomes.append(outcome)
                show(outcome)
    show_line(f"the report: {report.write(folder)}")
    return all(outcome.ok for outcome in outcomes)


def check_new(places: Sequence[Path]) -> None:
    """Raise `Misuse` if one of the output folders exists, or cannot be created."""
    for place in places:
        if place.exists() or places.count(place) > 1:
            raise Misuse(f"{place} exists already: name another folder with --out")
        parent = next(ancestor for ancestor in place.absolute().parents if ancestor.exists())
        if not parent.is_dir() or not os.access(parent, os.W_OK):
            raise Misuse(f"{parent} is not a writable folder: name another folder with --out")


def ask_first(url: str, yes: bool) -> None:
    """Ask before testing a server on another machine, unless ``yes`` is set.

    Raises `Misuse` if ``url`` is invalid, or if there is no terminal to ask on.
    """
    if "://" not in url:
        raise Misuse(
            f"the value {url!r} of --engine is neither a URL nor one of the engines that can be started for the "
            f"test: {', '.join(SITES)}"
        )
    existing_target(url)
    if yes or is_local(url):
        return
    shown = str(url)
    if not at_a_terminal():
        raise Misuse(
            f"{shown} is on another machine, so a fault-injection test against it needs confirmation, but "
            "there is no terminal to ask on: give --yes to test it anyway"
        )
    click.confirm(
        f"{shown} is not on this machine. Test it anyway? The test keeps its locks and data in a separate namespace.",
        abort=True,
        err=True,
    )


@contextlib.contextmanager
def delayed_interrupts() -> Generator[Callable[[], None]]:
    """Delay SIGINT, SIGTERM and SIGHUP, so that a test can repair its faults. An ignored SIGHUP stays ignored.

    Yield a function that raises `Interrupted` if one has arrived. The test calls it wherever it can safely stop.
    """
    received: list[int] = []

    def receive(signum: int, frame: object) -> None:
        if not received:
            say("interrupted: undoing the faults that the test injected, and then exiting")
        received.append(signum)

    def check() -> None:
        if received:
            raise Interrupted

    unset_sigterm_variable()
    try:
        with handling(ENDING, receive):
            yield check
            check()
    except Interrupted, HoldfastError:
        if not received:
            raise
        sys.exit(128 + received[0])
    finally:
        if received:  # another signal must not interrupt the exit
            for signum in ENDING:
                signal.signal(signum, signal.SIG_IGN)


def prepared(name: str, ttl_s: float, servers: contextlib.ExitStack, *, is_default: bool) -> StormTarget | None:
    """Return the engine at a URL, or start the servers for a name. A default that is not installed is skipped."""
    try:
        return servers.enter_context(started_target(name, ttl_s)) if name in SITES else existing_target(name, ttl_s)
    except (NotInstalled, ImportError) as missing:
        if not is_default:
            raise Unsupported(str(missing)) from missing
        say(f"skipping the test of {SITES[name].title}, because software that it needs is missing: {missing}")
        return None


def planned(target: StormTarget, request: StormRequest) -> StormPlan:
    """Return the settings of a test.

    The default ``workloads`` and ``faults`` are those that ``target`` supports. Naming another raises `Unsupported`.
    """
    workloads = request.workloads
    faults = request.faults
    capabilities = engine_for(target.url).capabilities
    refused = unsupported_workloads(capabilities, workloads or list(WORKLOADS))
    chosen = [name for name, fault in FAULTS.items() if fault.default] if faults is None else faults
    chosen = [name for name in chosen if name != "none"]
    impossible = impossible_faults(target, chosen)
    for what, given_names, found in (("workload", workloads, refused), ("fault", faults, impossible)):
        for name, why in found.items():
            if given_names:
                raise Unsupported(f"cannot test {target.title} with the {what} '{name}' that you asked for: {why}")
    return StormPlan(
        tuple(name for name in workloads or WORKLOADS if name not in refused),
        tuple(name for name in chosen if name not in impossible),
        request.seconds,
        request.members,
        request.seed,
    )


def show(outcome: StormOutcome) -> None:
    """Print which guarantees each workload kept."""
    faults = ", ".join(f"{count} {name}" for name, count in outcome.faults.most_common()) or "none"
    click.echo(f"{outcome.title}: {outcome.seconds:.0f} s, seed {outcome.plan.seed}; faults: {faults}")
    for name in outcome.plan.workloads:
        judgements = [judgement for judgement in outcome.judged if judgement.workload == name]
        promised = [judgement.verdict for judgement in judgements if judgement.promised]
        unfenced = [judgement.verdict for judgement in judgements if not judgement.promised]
        kept = ", ".join(verdict.name for verdict in promised if verdict.ok)
        click.echo(f"  {name:11} {outcome.acquired[name]:6,} acquisitions; guarantees kept: {kept}")
        for verdict in promised:
            if not verdict.ok:
                click.echo(f"    {verdict}")
                for violation in verdict.violations[:5]:
                    click.echo(f"      {violation.text}")
        for verdict in unfenced:
            if verdict.counts:
                found = ", ".join(f"{count} × {kind}" for kind, count in verdict.counts.items())
                click.echo(f"              for comparison, the same writes to a file without fencing: {found}")
    show_line(f"  written to {outcome.folder}")
