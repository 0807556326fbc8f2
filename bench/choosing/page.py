"""Write the table of deployments in bench/results/choosing.md from the data of `holdfast choose lock`."""

import re
import sys

from holdfast._commands.choose.deployments import DEPLOYMENTS, FAULTS
from holdfast._commands.choose.lock_figures import shipped_lock_figures
from holdfast._util.numbers import duration

from ..common import pages, tables

PAGE = pages.FOLDER / "choosing.md"
PLACE = re.compile(r"(?<=<!-- table: deployments -->\n).*?(?=<!-- end -->)", re.DOTALL)


def table() -> str:
    """Return a Markdown table that compares the ways to deploy a lock engine, one per row.

    The columns show what happens after each kind of failure, and the speed of a lock without and with contention.
    """
    figures = shipped_lock_figures().figures
    rows = []
    for deployment in DEPLOYMENTS:
        lock = figures[deployment.key]
        speeds = [duration(lock.pair_s), tables.brief(lock.handovers_per_s)]
        rows.append([deployment.title, *map(deployment.kind_after, FAULTS), *speeds])
    return tables.table(["engine", *FAULTS, "a free lock", "hand-overs/s"], rows, words=1 + len(FAULTS))


def written(page: str) -> str:
    """Return ``page``, the text of bench/results/choosing.md, with its table of deployments generated afresh."""
    return PLACE.sub(f"\n{table()}\n", page)


def main() -> int:
    page = PAGE.read_text()
    PAGE.write_text(written(page))
    return 0


if __name__ == "__main__":
    sys.exit(main())
