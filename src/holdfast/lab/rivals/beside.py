"""Compares holdfast's lock with the locks of other libraries, by running the same fault-injection test on each.

Every lock gets the same random seeds, faults, workload and kind of servers.
"""

import dataclasses
import math
from collections.abc import Callable, Sequence
from importlib.util import find_spec
from pathlib import Path

from ...errors import Unsupported
from .. import history
from ..storm.plan import StormPlan
from ..storm.storm import StormOutcome, impossible_faults, run
from ..storm.targets import SITES, started_target
from ..storm.workloads.counter import BARE, FENCED
from . import RIVALS
from .compare import RivalFigures, figures
from .member import KEY

ENDURED = ("pause", "kill", "leave", "cut", "silence", "slow", "step", "restart")
"""The faults to inject when lock libraries are compared. `FAULTS` describes each one. For example, "leave" makes a
process exit cleanly, and "step" makes its clock jump.

Two faults are left out. "evict" takes a lock away by force, which only holdfast supports. "flush" wipes the server's
data, which reveals little about a library's quality.
"""
OURS = "holdfast"
HEAD = ("", "turns", "two at once", "lost updates", "after a kill", "nobody for", "told of a loss", "joined unawares")


def beside(
    names: Sequence[str],
    plan: StormPlan,
    ttl_s: float,
    folder: Path,
    check: Callable[[], None],
    say: Callable[[str], None],
    show: Callable[[str], object],
) -> bool:
    """Run the same fault-injection test on holdfast's lock and on the lock libraries in ``names``. Return whether
    holdfast kept its guarantees.

    ``plan`` has the test's settings, and ``ttl_s`` is the lease length in seconds. The test's files
    are written to ``folder``.

    ``check`` is called often, and may raise an exception to abort the test. ``say`` prints progress messages, and
    ``show`` prints the result tables.

    Raises `Unsupported` if a library is not installed.
    """
    for name in names:
        if find_spec(RIVALS[name].module) is None:
            package = RIVALS[name].package
            raise Unsupported(f"comparing holdfast with {name} needs the package {package}: pip install '{package}'")
    kept = True
    for site in dict.fromkeys(RIVALS[name].engine for name in names):
        rows: list[list[str]] = []
        rivals = [name for name in names if RIVALS[name].engine == site]
        for name in [*rivals, OURS]:
            rival = "" if name == OURS else name
            outcome = _storm(site, dataclasses.replace(plan, rival=rival), ttl_s, folder / site / name, check, say)
            if name == OURS:
                kept = kept and outcome.ok
            rows += _rows(name, outcome)
        show(f"{SITES[site].title}: {plan.seconds:g} s per library, seed {plan.seed}, leases of {ttl_s:g} s")
        show(table(rows))
    return kept


def _storm(
    site: str, plan: StormPlan, ttl_s: float, folder: Path, check: Callable[[], None], say: Callable[[str], None]
) -> StormOutcome:
    """Start fresh servers, run one fault-injection test on them, and return its outcome.

    ``site`` names the kind of servers, such as "redis". ``plan`` says whose lock is tested:
    holdfast's or another library's.
    """
    with started_target(site, ttl_s) as target:
        faults = [fault for fault in plan.faults if fault not in impossible_faults(target, plan.faults)]
        say(f"{target.title}: testing the lock of {plan.rival or OURS} for {plan.seconds:g} s, seed {plan.seed}")
        return run(dataclasses.replace(plan, faults=tuple(faults)), target, folder, check, say)


def _rows(name: str, outcome: StormOutcome) -> list[list[str]]:
    """Return the table rows with the test results of one library's lock."""
    events = history.read(outcome.folder / "history.jsonl").events
    found = [row(name, figures(events, KEY, BARE))]
    # Our own library is measured in two ways: with the lock alone, and with storage that checks fencing tokens (a
    # "cell"). Add a table row for the second result.
    if name == OURS:
        found.append(row(f"{OURS}, with a cell", figures(events, KEY, FENCED)))
    return found


def row(name: str, found: RivalFigures) -> list[str]:
    """Return one row of the table that compares lock libraries. It shows how the library ``name`` did
    in a fault-injection test.
    """
    return [
        name,
        f"{found.turns:,}",
        f"{found.two_at_once:,}",
        f"{found.lost_updates:,} of {found.updates:,}",
        "–" if math.isnan(found.orphan_s) else f"{found.orphan_s:.1f} s",
        f"{found.go_on_s:.1f} s",
        f"{found.told:,}",
        f"{found.joined_unawares:,}",
    ]


def table(rows: Sequence[Sequence[str]]) -> str:
    """Return table rows as text, with headings and aligned columns."""
    lines = [HEAD, *rows]
    widths = [max(len(line[column]) for line in lines) for column in range(len(HEAD))]
    return "\n".join("  ".join(map(str.rjust, line, widths, strict=False)) for line in lines)
