"""Generate the tables in evidence/README.md from the test results beside it.

A test fails if a table is out of date. The tables of the long run are on no page, since its parts may be of any commit.
"""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable

from simulator.protocols import KINDS
from tools.evidence.long_run import parts
from tools.evidence.results import FOLDER, Run, load

PAGE = FOLDER / "README.md"
PLACE = re.compile(r"(<!-- table: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
"""A pattern that matches a generated table on the page, from ``<!-- table: NAME -->`` to ``<!-- end -->``."""

LEGEND = """\
- "k in N: under p" means k failures in N tries, so the rate of failures is below p with 95 % confidence. That holds
  only for workloads and faults like these. The turns of one storm are not independent, so its bound may be too low.
- A wild seed breaks the protocols' assumptions: clocks jump, or servers forget their holders.
- A turn is one acquisition, and a bare file has no fencing. "Undecided" is neither a violation nor a proof.
- Each rival runs with one seed, which is too little to compare rates. simulator/README.md explains the columns.
- The soak counts operations, and under "held" locks. bench/soak/limits.py says how much a process may grow.
"""


def most(seen: int) -> float:
    """Return the upper 95 % confidence bound for the mean of a Poisson distribution, after observing ``seen`` events.

    For example, if no events were seen, the result is about 3 (the "rule of three").
    """

    def chance(mean: float) -> float:
        """Return the probability that a Poisson variable with this ``mean`` is at most the
        observed number of events.
        """
        term = total = math.exp(-mean)
        for count in range(1, seen + 1):
            term *= mean / count
            total += term
        return total

    low, high = 0.0, 10.0 + 3 * seen
    for _ in range(60):
        middle = (low + high) / 2
        low, high = (middle, high) if chance(middle) > 0.05 else (low, middle)
    return high


def bound(seen: int, tried: int) -> str:
    """Format a table cell for ``seen`` failures in ``tried`` attempts, such as "0 in 1,000: under 0.3 %". The
    percentage is the upper 95 % confidence bound of the failure rate.
    """
    if not tried:
        return "–"
    share = most(seen) / tried
    return f"{seen} in {tried:,}: under {share * 100:.2g} %" if share < 1 else f"{seen} in {tried:,}"


def table(head: list[str], rows: list[list[str]], numbers: int = 0) -> str:
    """Return a table in Markdown. Its last ``numbers`` columns are aligned to the right."""
    rule = ["---"] * (len(head) - numbers) + ["---:"] * numbers
    return "".join(f"| {' | '.join(row)} |\n" for row in (head, rule, *rows))


def tests() -> str:
    counts = ["passed", "failed", "skipped"]
    totals: dict[str, Counter[str]] = defaultdict(Counter)
    for one in load("tests"):
        totals[one["part"].split("/")[1]].update({name: one[name] for name in (*counts, "seconds")})
    rows = [[run, *(f"{its[name]:,}" for name in counts), f"{its['seconds'] / 60:.0f}"] for run, its in totals.items()]
    return table(["run", *counts, "minutes"], rows, 4)


def mutants() -> str:
    fates = ["killed", "survived", "equivalent"]
    sample = load("mutants")
    if not sample:
        return "No fresh sample has been measured.\n"
    rows = [[part["name"], *(str(part.get(fate, 0)) for fate in fates)] for part in sample]
    killed = sum(part.get("killed", 0) for part in sample)
    planted = sum(part.get(fate, 0) for part in sample for fate in fates)
    share = f"CI killed {killed} of {planted} mutants, or {killed / planted:.0%}. The seed was {sample[0]['seed']}."
    if equivalent := sum(part.get("equivalent", 0) for part in sample):
        share += f" Without the {equivalent} equivalent ones, that is {100 * killed // (planted - equivalent)}%."
    return f"{share}\n\n{table(['part', *fates], rows, 3)}"


def release() -> str:
    """Return the verdict of the last `make release-check`, and a table of its parts."""
    planned = load("release")
    ran = [part for part in planned if "passed" in part]
    if not ran:
        return "No part has run.\n"
    failed = sum(not part["passed"] for part in ran)
    minutes = sum(part["seconds"] for part in ran) / 60
    verdict = f"Of {len(planned)} parts, {len(ran) - failed} passed and {failed} failed, in {minutes:.0f} minutes."
    origin = f"Run on one commit with the seed {ran[0]['seed']}, {ran[0]['date']}: {ran[0]['machine']}."
    rows = [[part["part"], "passed" if part["passed"] else "**failed**", f"{part['seconds'] / 60:.1f}"] for part in ran]
    rows += [[part["part"], "**not run**", "–"] for part in planned if part not in ran]
    return f"{verdict}\n{origin}\n\n{table(['part', 'result', 'minutes'], rows, 1)}"


def simulator() -> str:
    """Return a table with a row for each engine, which adds up the runs of its workloads."""
    engines: dict[str, list[Run]] = {}
    for run in load("simulator"):
        engines.setdefault(KINDS[run["protocol"]].backend.name, []).append(run)
    rows: list[list[str]] = []
    for engine, runs in engines.items():
        seeds, *more, failed = (
            sum(run[name] for run in runs) for name in ("seeds", "wild", "acquisitions", "faults", "violations")
        )
        workloads = len({run["protocol"] for run in runs})
        rows.append([engine, *(f"{count:,}" for count in (workloads, seeds, *more)), bound(failed, seeds)])
    counts = ["workloads", "seeds", "of them wild", "acquisitions", "faults", "seeds with a violation, at 95 %"]
    return table(["engine", *counts], rows, len(counts))


def violations(storm: Run) -> str:
    wrong = [f"{one['workload']}, {one['checker']}: {count} × {kind}" for one in storm["verdicts"] if one["promised"]
             for kind, count in one["violations"].items()]  # fmt: skip
    unsure = [f"{one['workload']}, {one['checker']}: undecided" for one in storm["verdicts"] if one["undecided"]]
    return "; ".join([*wrong, *unsure]) or "none"


def lost_bare(storm: Run) -> int:
    return sum(sum(one["violations"].values()) for one in storm["verdicts"] if not one["promised"])


def storms() -> str:
    rows = [
        [one["engine"], f"{one['seconds'] / 60:.1f}", f"{sum(one['faults'].values()):,}",
         f"{sum(one['acquired'].values()):,}", bound(_broken(one), sum(one["acquired"].values())),
         str(lost_bare(one)), violations(one)]
        for one in load("storms")
    ]  # fmt: skip
    head = ["engine", "minutes", "faults", "turns", "violations by turn, at 95 %",
            "lost in a bare file", "what was promised and not kept, or not decided"]  # fmt: skip
    return table(head, rows)


def _broken(storm: Run) -> int:
    return sum(sum(one["violations"].values()) for one in storm["verdicts"] if one["promised"])


def faults() -> str:
    kinds = sorted({kind for one in load("storms") for kind in one["faults"]})
    rows = [[one["engine"], *(f"{one['faults'].get(kind, 0):,}" for kind in kinds)] for one in load("storms")]
    return table(["engine", *kinds], rows, len(kinds))


def rivals() -> str:
    rows = [
        [one["place"], one["name"], f"{one['turns']:,}", f"{one['two_at_once']:,}",
         bound(one["lost_updates"], one["updates"]),
         "–" if one["orphan_s"] is None else f"{one['orphan_s']:.1f} s", f"{one['go_on_s']:.1f} s",
         str(one["told"]), str(one["joined_unawares"])]
        for one in load("rivals")
    ]  # fmt: skip
    head = ["on", "lock", "turns", "two at once", "lost updates, at 95 %", "after a kill", "nobody for",
            "told of a loss", "joined unawares"]  # fmt: skip
    return table(head, rows, 7)


def soak() -> str:
    """Return a table of the operations of each part of the soak, with a mark at those that found a problem."""
    runs = {(one["engine"], one["name"]): one for one in load("soak")}
    engines, parts = (list(dict.fromkeys(key[at] for key in runs)) for at in (0, 1))

    def cell(one: Run | None) -> str:
        return "–" if one is None else f"{one['operations']:,}" + ", failed" * bool(one["problems"])

    rows = [[engine, *(cell(runs.get((engine, part))) for part in parts)] for engine in engines]
    return table(["engine", *parts], rows, len(parts))


def runs() -> str:
    """Return a table of how far the run has come, and a sentence on when, where and on what it was made."""
    ran = {one["part"]: one for one in load("parts")}
    fates: dict[str, Counter[object]] = defaultdict(Counter)
    for part in parts():
        fates[part.kind][ran.get(part.name, {}).get("passed")] += 1
    rows = [[kind, *(str(its[fate]) for fate in (True, False, None))] for kind, its in fates.items()]
    dates, machines, commits = (sorted({one[name] for one in ran.values()}) for name in ("date", "machine", "commit"))
    code = "one commit" if len(commits) == 1 else f"{len(commits)} commits"
    when = "".join(dates) if len(dates) < 2 else f"from {dates[0]} to {dates[-1]}"
    about = f"Run on {code}, {when}: {'; '.join(machines)}.\n\n" if ran else ""
    return about + table(["parts", "passed", "failed", "not run"], rows, 3)


def long_run() -> str:
    """Return the tables of the long run, each under its name."""
    sections = (runs, tests, simulator, storms, faults, rivals, soak)
    return "\n".join([LEGEND, *(f"## {section.__name__}\n\n{section()}" for section in sections)])


TABLES: dict[str, Callable[[], str]] = {"release": release, "mutants": mutants}


def written(page: str) -> str:
    return re.sub(PLACE, lambda one: f"{one[1]}\n{TABLES[one[2]]()}\n{one[3]}", page)


def write() -> None:
    PAGE.write_text(written(PAGE.read_text()))
