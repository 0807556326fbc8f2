"""Run the shop under load while its processes are killed, paused and deployed and its engine fails over. Then audit it.

    python examples/shop/run.py                    # finds nothing
    python examples/shop/run.py --without fence    # finds overselling
    python examples/shop/run.py --without once     # finds double charges
    python examples/shop/run.py --rush             # ten times the orders that the shop can serve, and two kills

It starts its own PostgreSQL and three etcd, and exits with 1 if the audit finds something. Each fault waits until its
victim is at a known line, and lasts until the others have gone on. So a slow machine gives the same verdict.

The shop has no code for testing. This program plays the payment provider and the carrier, and delays one answer, so it
knows at which line the caller waits. PostgreSQL itself does not fail. The faults are:

- A web process is killed after a charge, and then etcd's leader. The retry charges nothing, and the nightly job finds
  the payment. Without `once`, there is a second charge.
- A web process is paused, and its charge is delayed. The order is cancelled, and the late charge is refunded. Without
  `once`, there is a second charge.
- A worker is paused between reading and writing, until the item is sold out. Its write raises `StaleToken`. Without
  the fence, 5 items are sold from a stock of 3.
- A worker is killed between reading and writing. The next owner ships the order.
- A cache is killed. Another cache serves its pages.
- Each process is replaced, and gets SIGTERM. It finishes its work, and exits with 0.

The audit compares the database with the provider's books and with every answer that a customer got. An order is lost if
its money was kept and nothing was shipped, or if its final state contradicts an answer.
"""

import argparse
import asyncio
import contextlib
import re
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path

import aiohttp
import psycopg
from aiohttp import web
from audit import audit
from rush import Rush
from sale import Sale
from world import Fleet, Partners

from holdfast.lab.servers import NotInstalled, free_port
from holdfast.lab.servers.etcd import EtcdEnsemble
from holdfast.lab.servers.postgres import PostgresServer

HERE = Path(__file__).parent
LINES = {"fence": r"^ *await fence\.row\(.*\n", "once": r"^ *@self\.hf\.once\(.*\n"}


def source(without: str | None) -> str:
    """Return the shop's program, less the lines that use the fence or `once`."""
    text = (HERE / "shop.py").read_text()
    if without:
        text, count = re.subn(LINES[without], "", text, flags=re.MULTILINE)
        assert count, f"shop.py has no line that uses {without}"
    return text


async def main(without: str | None, customers: int, folder: Path, *, is_rush: bool) -> bool:
    """Run one sale, print its audit, and return whether that is clean."""
    partners, port = Partners(), free_port()
    # SIGTERM then leaves the blocks below, which end the servers and the shop.
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    program = folder / "shop.py"
    program.write_text(source(without))
    async with contextlib.AsyncExitStack() as stack:
        postgres = stack.enter_context(PostgresServer(folder))
        engine = stack.enter_context(EtcdEnsemble(folder))
        runner = web.AppRunner(partners.app, shutdown_timeout=0.1)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", port).start()
        environment = {"HOLDFAST_URL": engine.url, "DATABASE_URL": postgres.url, "TTL_S": "2", "DAY_S": "1"}
        fleet = stack.enter_context(contextlib.closing(Fleet(program, environment, f"http://127.0.0.1:{port}")))
        db = await stack.enter_async_context(await psycopg.AsyncConnection.connect(postgres.url, autocommit=True))
        sale = Sale(fleet, partners, engine, db, await stack.enter_async_context(aiohttp.ClientSession()))
        books = await sale.run(customers, Rush(sale).run if is_rush else sale.all_faults)

    states, counts = Counter(state for _, state in books.orders.values()), sale.counts
    refunds = sum(charge["refunded"] for charge in books.charges)
    print(f"\n{len(books.orders)} orders:", ", ".join(f"{count} {state}" for state, count in states.most_common()))
    print(f"{len(books.charges)} charges, {refunds} refunds, {counts['nights']} nights, {counts['retries']} retries")
    print(f"{counts['pages']} pages, {counts['cached']} of them through a cache\n")
    errors = audit(books)
    for kind, count in errors.items():
        print(f"{kind}: {count}")
    return not any(errors.values())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--without", choices=LINES, help="delete the lines of shop.py that use this")
    parser.add_argument("--customers", type=int, default=4, help="how many shop at the same time; 4 by default")
    parser.add_argument("--rush", action="store_true", help="overload the shop, in place of the other faults")
    given = parser.parse_args()
    try:
        with tempfile.TemporaryDirectory(prefix="shop-") as folder:
            sys.exit(not asyncio.run(main(given.without, given.customers, Path(folder), is_rush=given.rush)))
    except NotInstalled as missing:
        parser.error(str(missing))
    except KeyboardInterrupt, asyncio.CancelledError:
        parser.exit(2, "interrupted before the audit\n")
