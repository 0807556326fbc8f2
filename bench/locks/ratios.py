"""Measure only the ratios of a free lock with a new name, and of a rate limit: ``python -m bench.locks.ratios``.

It takes about five minutes. With ``--publish``, it writes these two tables of bench/results/locks.md.
"""

import argparse

from .. import rate_limits
from ..common import machine, pages
from ..common.parts import Origin, say, versions
from ..peers import ENGINES, engine
from . import new_names
from .page import new_names_table
from .workloads import Effort


def measure() -> dict[str, str]:
    """Return the two tables, by their places in the page."""
    rounds = Effort().name_rounds
    command = "python -m bench.locks.ratios --publish"
    say("a rate limit")  # first, so that a missing library costs no time
    rate_limit = f"{rate_limits.measure()}\n{Origin(command, machine(), versions('limits'))}"
    found = {}
    for of in map(engine, ENGINES):
        if not all(peer.ours for peer in of.by_name):  # the table shows only comparisons
            say(f"{of.title}: new names")
            with of.serve() as url:
                found[of.name] = new_names.measure_all(of, url, rounds)
    origin = Origin(command, machine(), versions("redis", "kazoo"))
    return {"new-names": f"{new_names_table(found)}\n{origin}\nRounds: {rounds}.\n", "rate-limit": rate_limit}


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.locks.ratios", description="Measure new names and a rate limit.")
    parser.add_argument("--publish", action="store_true", help="write the two tables of bench/results/locks.md")
    options = parser.parse_args()
    tables = measure()
    print("\n".join(tables.values()))
    if options.publish:
        pages.write("locks", tables, owns=tables.__contains__)


if __name__ == "__main__":
    main()
