"""Measure each engine's costs, and write its capacities into bench/results/choosing.md: ``python -m bench scale``.

It takes about two minutes, and also prints the costs, and two predictions beside real runs.
"""

from ..common import machine
from . import page, runs
from .costs import BATCH, measure
from .model import capacity

HOLDERS = 100


def main() -> None:
    found = {name: measure(name) for name in page.TITLES}
    table = page.capacities(found)
    print(machine() + "\n", page.details(found), table, sep="\n", flush=True)
    shares = page.shares({count: runs.busiest_on_ring(count) for count in (1, 2, 4)}, runs.busiest_in_cluster())
    print(shares, flush=True)
    page.PAGE.write_text(page.written(page.written(page.PAGE.read_text(), "table: scale", table), "shares", shares))

    clients = capacity("postgres", found["postgres"]).clients.amount
    print(f"Clients that PostgreSQL takes: predicted {clients:.0f}, found {runs.clients_until_refused()}")
    locks = HOLDERS * BATCH
    share = locks / capacity("redis", found["redis"]).held_locks.amount
    print(
        f"Redis' core with {locks:,} held locks: predicted {share:.1%}, found {runs.core_for_held_locks(HOLDERS):.1%}"
    )


if __name__ == "__main__":
    main()
