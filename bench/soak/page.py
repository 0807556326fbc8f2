"""Show the results of a soak test as a table or as JSON."""

from collections.abc import Mapping, Sequence
from typing import Any

from .measure import Soaked

type Results = Mapping[tuple[str, str], Soaked]
"""The results of a soak test, keyed by (engine name, workload name)."""

HEAD = (
    "engine", "part", "operations", "time", "CPU client", "server", "client MB", "blocks", "descriptors", "threads",
    "server MB", "stored", "expiring", "",
)  # fmt: skip

LEGEND = """\
Each figure: after a third of the work → after all of it. blocks: of memory, that the client's Python has allocated.
stored: keys, rows or nodes that have no end; expiring: those that have one (the longest that one of them has left).
"""


def table(results: Results) -> str:
    """Format soak test results as a table with one row per engine and workload. Any failed
    checks are listed below it.
    """
    rows = [HEAD, *(_row(engine, part, one) for (engine, part), one in results.items())]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    form = "  ".join(f"{{:{'<' if at < 2 else '>'}{width}}}" for at, width in enumerate(widths))
    lines = [form.format(*row) for row in rows]
    return "\n".join([*lines, "", LEGEND, *_kept(results), *_problems(results)])


def _row(engine: str, part: str, one: Soaked) -> Sequence[str]:
    begun, *rest = one.figures
    earlier, later = (*rest, begun, begun)[:2]

    def change(field: str, form: str = ",.0f") -> str:
        before, after = (format(getattr(figures, field), form) for figures in (earlier, later))
        return before if before == after else f"{before} → {after}"

    expiring = change("expiring")
    if later.longest_s:
        expiring += f" (≤ {later.longest_s:,.0f} s)"
    cpu = [f"{seconds:.1f} s" for seconds in one.cpu]
    return (
        engine, part, f"{one.operations:,}", f"{one.seconds:.0f} s", *cpu,
        change("memory_mb"), change("objects"), change("descriptors"), change("threads"), change("server_mb"),
        change("lasting"), expiring, "FAILED" if one.problems else "ok",
    )  # fmt: skip


def _kept(results: Results) -> Sequence[str]:
    lines = [
        f"{engine}: to keep {kept.locks:,} locks for {kept.seconds:.0f} s took {kept.cpu.client:.1f} s of the client's "
        f"processor time and {kept.cpu.server:.1f} s of the server's: for one lock and minute {kept.each_ms:.2g} ms "
        f"({one.kept[0].each_ms:.2g} ms while {one.kept[0].locks:,} were held)"
        for (engine, _), one in results.items()
        for kept in one.kept[-1:]
    ]
    return [*lines, ""] if lines else []


def _problems(results: Results) -> Sequence[str]:
    return [
        f"FAILED {engine}, {part}: {problem}" for (engine, part), one in results.items() for problem in one.problems
    ] or ["In these parts, nothing grew that should not, and no lock was lost."]


def document(results: Results) -> list[dict[str, Any]]:
    """Convert soak test results to a list of dicts that can be written as JSON."""
    moments = ("before", "after_a_third", "after_all", "after_closing")
    return [
        {
            "engine": engine,
            "part": part,
            "ok": not one.problems,
            "problems": one.problems,
            "operations": one.operations,
            "seconds": one.seconds,
            "cpu_s": one.cpu._asdict(),
            "figures": {moment: figures._asdict() for moment, figures in zip(moments, one.figures, strict=False)},
            "kept": [{"locks": kept.locks, "seconds": kept.seconds, "cpu_s": kept.cpu._asdict()} for kept in one.kept],
        }
        for (engine, part), one in results.items()
    ]
