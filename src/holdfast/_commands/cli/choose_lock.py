"""The output of `holdfast choose lock`."""

from collections.abc import Iterable
from typing import Any

import click

from ..._util.numbers import duration, number
from ..choose import locking_modes, shipped
from ..choose.choice import RankedChoice
from ..choose.deployments import FAULTS, Deployment
from ..choose.locking_modes import LockingMode, ModeOnDeployment
from ..choose.locks import LockAdvice, LockCandidate, criteria, describe_setup
from ..choose.question import as_flags
from .choice_output import choice_as_dict, show_answers, show_json, show_nothing_left, show_reasons, show_refused
from .output import show_table, show_text

BENCHMARK_TABLE_HEADING = "One key, 8 processes, 1 ms inside"


def title(candidate: LockCandidate) -> str:
    return candidate.deployment.title


def show(advice: LockAdvice) -> None:
    """Print the recommendation with its reasons, sample code and alternatives."""
    choice = advice.choice
    if choice.best is None or advice.mode is None or advice.mode.best is None:
        show_nothing_left(choice, title)
        show_notes(advice.warnings)
        return
    best = choice.best.deployment
    mode = advice.mode.best.mode
    show_text(f"{best.title}; {mode.title}\n")
    for line in code(best, mode, advice).splitlines():
        click.echo(f"  {line}")
    show_reasons(choice, criteria(advice.answers), title)
    show_notes([best.note, *advice.warnings])
    click.echo()
    show_table(side_by_side(advice))
    show_text("\n".join(f"  {fault}: {meaning}" for fault, meaning in FAULTS.items()))
    show_refused(choice, title)
    show_modes(advice.mode)
    show_others(best)
    show_answers(advice.answers)
    show_sources(advice)


def show_notes(notes: Iterable[str]) -> None:
    for note in filter(None, notes):
        show_text(f"Note: {note}")


def code(best: Deployment, mode: LockingMode, advice: LockAdvice) -> str:
    """Return sample code that connects and makes the recommended lock."""
    url = best.url
    if best.servers and best.needs_death_detection(advice.answers.takeover_s):
        url += "?ends_with_connection=true"
    recipe = {"lock": 'hf.lock("name"', "rwlock": 'hf.rwlock("name"', "semaphore": 'hf.semaphore("name", permits=4',
              "partitions": 'hf.partitions("name", count=64'}[advice.answers.recipe]  # fmt: skip
    ttl = f", ttl_s={advice.ttl_s:g}"
    if best.key == "zookeeper":
        # On ZooKeeper, a TTL in the URL lets all locks of the client share one session.
        url = f"{url}?ttl_s={advice.ttl_s:g}"
        ttl = ""
    return f'hf = holdfast.connect("{url}")\n{recipe}{ttl}{mode.value and f", {mode.value}"})'


def side_by_side(advice: LockAdvice) -> Any:
    """Return a table that compares the deployments by setup, speed and faults."""
    from .tables import plain_table

    speeds = ("free lock", "holders/s")
    table = plain_table("", "to set up", *speeds, "free after a death", *FAULTS, numbers=speeds)
    for placed in advice.choice.ranked:
        candidate = placed.candidate
        ttl_s = candidate.deployment.ttl_for(advice.answers.takeover_s)
        table.add_row(
            candidate.deployment.title,
            describe_setup(candidate.setup_steps),
            "–" if candidate.pair_s is None else duration(candidate.pair_s),
            "–" if candidate.turns_per_s is None else number(candidate.turns_per_s),
            free_after(candidate.deployment, ttl_s, advice.answers.takeover_s),
            *(candidate.deployment.kind_after(fault) for fault in FAULTS),
        )
    return table


def free_after(deployment: Deployment, ttl_s: float, takeover_s: float) -> str:
    """Return how long a dead holder blocks a lock, as in ``≤ 15 s``: until its lease ends, or its death is noticed."""
    if deployment.death_noticed_s is not None and (
        not deployment.servers or deployment.needs_death_detection(takeover_s)
    ):
        return f"≤ {deployment.death_noticed_s:g} s"
    return f"≤ {deployment.claim_lasts_s(ttl_s):g} s"


def show_modes(mode: RankedChoice[ModeOnDeployment]) -> None:
    """Print the speed of each way to acquire a lock, the recommended one first."""
    show_text("\nHow to take the lock:")
    for index, placed in enumerate(mode.ranked):
        candidate = placed.candidate
        figures: list[str] = []
        if candidate.pair_s is not None:
            figures.append(f"{duration(candidate.pair_s)} to take it again")
        if candidate.turns_per_s is not None:
            figures.append(f"{number(candidate.turns_per_s)} holders/s")
        if candidate.longest_wait_s is not None:
            figures.append(f"longest wait {duration(candidate.longest_wait_s)}")
        why = "" if not index else f" ({placed.behind})"
        show_text(f"  {candidate.mode.title}: {', '.join(figures) or 'not measured'}{why}")
    for refused in mode.refused:
        show_text(f"  not {refused.candidate.mode.title}: {'; '.join(refused.reasons)}")
    waiters, handovers = locking_modes.strategies()
    others = ", ".join(f"{strategy} {per_s:,.0f}" for strategy, per_s in handovers.items() if strategy != "Queue")
    show_text(
        f"  polling is not recommended: with {waiters} waiters, the queue handed "
        f"over the lock {handovers['Queue']:,.0f} times a second, compared with {others} (holdfast bench "
        "waiting measures this)"
    )


def show_others(best: Deployment) -> None:
    """Print how other libraries' locks compare on the engine of ``best``."""
    table = shipped.table("locks", best.engine, BENCHMARK_TABLE_HEADING)
    figures: list[str] = []
    for name in table.rows:
        if name == "holdfast" or not name.startswith(("holdfast", "PostgreSQL advisory")):
            handovers = table.figure(name, "hand-overs/s") or 0
            longest_ms = table.figure(name, "max ms") or 0
            figures.append(f"{name} {number(handovers)} ({duration(longest_ms / 1e3)})")
    what = "in hand-overs per second when 8 processes each hold the lock for 1 ms (longest wait in brackets)"
    show_text(f"\nOther locks on this engine, {what}: {'; '.join(figures)}. See {shipped.source('locks').page}")


def show_sources(advice: LockAdvice) -> None:
    """Print where and when the lock benchmarks quoted in ``advice`` were run."""
    measured = advice.measured
    if measured.here_source is not None:
        names = " and ".join(measured.here)
        show_text(f"Figures of {names}: {measured.here_source}")
    show_text(f"Figures{' of the others' if measured.here else ''}: {measured.source}")
    if advice.answers.machines != "one":
        show_text(f"Each round trip adds {advice.answers.round_trip_ms:g} ms to them (--round-trip-ms).")


def print_json(advice: LockAdvice) -> None:

    def about(candidate: LockCandidate) -> dict[str, Any]:
        return {
            "title": candidate.deployment.title,
            "url": candidate.deployment.url,
            "servers_to_add": max(0, candidate.setup_steps - 1),
            "pair_s": candidate.pair_s,
            "turns_per_s": candidate.turns_per_s,
            "next_within_s": candidate.deployment.fastest_takeover_s,
            "faults": {fault: outcome.kind for fault, outcome in candidate.deployment.faults.items()},
            "measured": "here" if candidate.deployment.key in advice.measured.here else "release",
        }

    def about_mode(candidate: ModeOnDeployment) -> dict[str, Any]:
        return {
            "pair_s": candidate.pair_s,
            "turns_per_s": candidate.turns_per_s,
            "longest_wait_s": candidate.longest_wait_s,
        }

    best = advice.choice.best
    mode = advice.mode
    sources = {"release": str(advice.measured.source)}
    if advice.measured.here_source is not None:
        sources["here"] = str(advice.measured.here_source)
    way = None if mode is None else choice_as_dict(mode, lambda candidate: candidate.mode.name.lower(), about_mode)
    document = {
        "asked": as_flags(advice.answers),
        **choice_as_dict(advice.choice, lambda candidate: candidate.deployment.key, about),
        "way": way,
        "ttl_s": advice.ttl_s,
        "code": code(best.deployment, mode.best.mode, advice) if best and mode and mode.best else None,
        "mind": [*([best.deployment.note] if best and best.deployment.note else []), *advice.warnings],
        "sources": sources,
    }
    show_json(document)
