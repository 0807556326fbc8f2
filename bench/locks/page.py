"""The tables of bench/results/locks.md: a few figures of each lock."""

import itertools
import statistics
from collections.abc import Mapping, Sequence

from ..common.pages import either
from ..common.parts import Origin
from ..common.tables import table
from ..peers import engine
from .report import Found, brief, median, ratio
from .workloads import MANY, Figures

FEW = (8, 0.001)
CONTEST_COLUMNS = {
    "8: hand-overs/s": (FEW, "hand-overs/s"),
    f"{MANY}: hand-overs/s": ((MANY, 0.0), "hand-overs/s"),
    f"{MANY}: acquisitions/s": ((MANY, 0.0), "acquisitions/s"),
    f"{MANY}: longest wait, ms": ((MANY, 0.0), "max ms"),
}
NOT_SHOWN = ("floor", "holdfast.aio, sticky", "python-redis-lock, renewed", "holdfast, synchronous_commit = off")


def blocks(engines: Sequence[Found], origin: Origin) -> dict[str, str]:
    """Return what the page shows of these engines, by its place."""
    efforts = [found.effort for found in engines]
    run = (
        f"{origin}\nRounds: {either(one.pair_rounds for one in efforts)} for a free lock, "
        f"{either(one.name_rounds for one in efforts)} for new names, and "
        f"{either(one.rounds for one in efforts)} of {either(one.seconds for one in efforts)} s for a contest "
        "(longer on Kubernetes).\n"
    )
    left_out = "".join(f"\nLeft out on {line}\n" for found in engines for line in found.left_out)
    tables = {found.name: f"{found.version}.\n\n{_locks(found)}" for found in engines}
    named = new_names_table({found.name: found.new_names for found in engines})
    return {**tables, "new-names": named, "run": run + left_out}


def _locks(found: Found) -> str:
    columns = {head: where for head, where in CONTEST_COLUMNS.items() if found.contests.get(where[0])}
    rows = []
    for name in (peer.name for peer in engine(found.name).peers if peer.name not in NOT_SHOWN):
        free = brief(ratio(found.pairs[name], found.pairs["holdfast"]).median) if name in found.pairs else "–"
        cells = [free, *(median(found.contests[contest].get(name, {}), one) for contest, one in columns.values())]
        if set(cells) != {"–"}:
            rows.append([name, *cells])
    return table(["", "free lock", *columns], rows)


def _ratios(ours: Figures, theirs: Figures) -> list[str]:
    return [
        brief(ratio(ours[one], theirs[one]).median) if statistics.median(theirs.get(one, [0])) else "–"
        for one in ("pairs/s", "server CPU µs")
    ]


def new_names_table(engines: Mapping[str, Mapping[int, Mapping[str, Figures]]]) -> str:
    """Compare each lock of holdfast with the others of its API: blocking ones alone, and asyncio's in many tasks."""
    rows = []
    for engine_name, by_tasks in engines.items():
        of = engine(engine_name)
        on_loop = [peer.name for peer in of.by_name if peer.api == "asyncio"]
        for tasks, locks in by_tasks.items():
            names = [name for name in locks if tasks > 1 or name not in on_loop]
            ours = [name for name in names if name.startswith("holdfast")]
            others = [name for name in names if name not in ours]
            for name, peer in itertools.product(ours, others):
                setting = name.removeprefix("holdfast") if tasks == 1 else f", {tasks} tasks"
                rows.append([of.title + setting, peer, *_ratios(locks[name], locks[peer])])
    if not rows:
        return ""
    return (
        "## A new name for each lock\n\n"
        "Many programs lock a name such as `order:4711` only once. The table shows holdfast's figures as multiples of "
        "another lock's.\n\n"
        + table(["", "compared with", "locks per second", "server's time per lock"], rows, words=2)
    )
