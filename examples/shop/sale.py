"""A sale in the shop: its customers, and the faults that it has to survive."""

import asyncio
import contextlib
import itertools
import random
import signal
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path

import aiohttp
import psycopg
from audit import Books
from world import Fleet, Partners, Process, Trap, until

from holdfast.lab.servers.etcd import EtcdEnsemble

HERE, BEGAN = Path(__file__).parent, time.monotonic()
SCARCE, PLENTY = 0, 1  # the regular customers leave these two items to the faults
SUPPLY = {SCARCE: 3, PLENTY: 1_000_000, 2: 2, 3: 5, 4: 10, 5: 30, 6: 100, 7: 1000}


class Sale:
    """One run: the customers, and the faults."""

    def __init__(
        self,
        fleet: Fleet,
        partners: Partners,
        engine: EtcdEnsemble,
        db: psycopg.AsyncConnection,
        http: aiohttp.ClientSession,
    ) -> None:
        self.fleet, self.partners, self.engine, self.db, self.http = fleet, partners, engine, db, http
        self.keys = (f"order-{number}" for number in itertools.count(1))
        self.told: set[tuple[str, str]] = set()
        self.counts = Counter[str]()
        self.tasks = asyncio.TaskGroup()
        self.is_open = True

    async def run(self, customers: int, faults: Callable[[], Awaitable[None]]) -> Books:
        """Keep the shop open until ``faults`` returns, and then settle its books."""
        await self.db.execute((HERE / "schema.sql").read_text())
        for item, stock in SUPPLY.items():
            await self.sql("INSERT INTO items VALUES (%s, 999, %s)", item, stock)
        await asyncio.gather(*map(self.fleet.start, ["web", "worker", "cache"] * 2))
        async with self.tasks:
            for _ in range(customers):
                self.tasks.create_task(self.customer())
            await faults()
            self.is_open = False
        await self.night("%")
        await until("no paid order waits", lambda: self.is_true("count(*) = 0 FROM orders WHERE state = 'paid'"))
        await self.night("%")
        self.fleet.check()
        orders = {key: (item, state) for key, item, state in await self.sql("SELECT key, item, state FROM orders")}
        [(self.counts["nights"],)] = await self.sql("SELECT count(*) FROM nights")
        return Books(SUPPLY, orders, self.told, self.partners.charges)

    async def all_faults(self) -> None:
        await self.kill_web_and_engine()
        await self.pause_web()
        await self.pause_worker()
        await self.kill_worker()
        await self.kill_cache()
        await self.deploy()

    async def kill_web_and_engine(self) -> None:
        key, process, trap = await self.catch("after the charge", PLENTY)
        await self.fleet.end(process, signal.SIGKILL)
        trap.release.set()
        say(f"{process.name} is killed between a charge and its record")
        leader = await asyncio.to_thread(self.engine.leader)
        leader.kill()
        await self.fleet.start("web")
        say(f"the engine's leader is killed; the customer asks again, and hears: {await self.buy(key, PLENTY)}")
        await asyncio.to_thread(leader.start)
        await self.night(key)
        say(f"  after a night, the order is {await self.outcome(key)}")

    async def pause_web(self) -> None:
        key, process, trap = await self.catch("before the charge", PLENTY)
        self.fleet.pause(process)
        say(f"{process.name} is paused with a charge under way; the customer hears: {await self.buy(key, PLENTY)}")
        await self.night(key)
        say(f"  after a night, the order is {await self.outcome(key)}; then the charge arrives")
        trap.release.set()
        self.fleet.resume(process)

    async def pause_worker(self) -> None:
        key, process, trap = await self.catch("at the carrier", SCARCE)
        self.fleet.pause(process)
        say(f"{process.name} is paused between reading and writing the stock")
        await self.outcome(key)
        await self.sell_out()
        say("  the next owner has sold all of it; the paused one goes on")
        logged = len(process.log.read_text())
        trap.release.set()
        self.fleet.resume(process)
        # A worker finishes its step before it ends, so afterwards its late write has been tried.
        await self.fleet.end(process, signal.SIGTERM)
        is_refused = "was refused, so the partition" in process.log.read_text()[logged:]
        say("  the fence has refused its write" if is_refused else "  nothing has refused its write")
        await self.fleet.start("worker")
        await self.sell_out()

    async def kill_worker(self) -> None:
        key, process, trap = await self.catch("at the carrier", PLENTY)
        await self.fleet.end(process, signal.SIGKILL)
        trap.release.set()
        await self.fleet.start("worker")
        say(f"{process.name} is killed in the middle of an order, which is then {await self.outcome(key)}")

    async def kill_cache(self) -> None:
        async def cache() -> Process | None:
            node = (await self.view(PLENTY)).get("cache")
            return next((one for one in self.fleet.serving if node == f"127.0.0.1:{one.port}"), None)

        process = await until("a cache has the page", cache)
        await self.fleet.end(process, signal.SIGKILL)
        say(f"{process.name} is killed; its page comes from {(await until('another cache has it', cache)).name}")
        await self.fleet.start("cache")

    async def deploy(self) -> None:
        async def replace(role: str) -> None:
            for old in [one for one in self.fleet.serving if one.role == role]:
                await self.fleet.start(role)
                await self.fleet.end(old, signal.SIGTERM)

        self.fleet.check()
        await asyncio.gather(*map(replace, ["web", "worker", "cache"]))
        say("a deploy has replaced every process")

    async def catch(self, point: str, item: int) -> tuple[str, Process, Trap]:
        """Place an order, and return once a process is held at ``point`` with it."""
        for key in itertools.islice(self.keys, 20):
            trap = self.partners.traps[point, key] = Trap()
            if await self._springs(trap, key, item, point):
                return key, self.fleet.all[trap.caller], trap
        raise RuntimeError(f"no order came to the point {point!r}")

    async def _springs(self, trap: Trap, key: str, item: int, point: str) -> bool:
        buying = self.tasks.create_task(self.buy(key, item))

        def has_missed() -> bool:  # a web process on a busy machine can lose its lease before it charges
            return buying.done() and (point != "at the carrier" or buying.result() == "unpaid")

        await until(f"{key} is {point}", lambda: trap.caller or has_missed())
        return bool(trap.caller)

    async def sell_out(self) -> None:
        async def is_refused() -> bool:
            key = next(self.keys)
            return await self.buy(key, SCARCE) != "unpaid" and await self.outcome(key) == "sold out"

        await until("the scarce item is sold out", is_refused)

    async def outcome(self, key: str) -> str:
        query = "SELECT state FROM orders WHERE key = %s AND state NOT IN ('unpaid', 'paid')"
        [(state,)] = await until(f"{key} is decided", lambda: self.sql(query, key))
        return state

    async def night(self, keys: str) -> None:
        """Make the orders that match the pattern a day old, and wait for a whole run of the nightly job."""
        await self.sql(
            "UPDATE orders SET created = created - interval '1 day' WHERE key LIKE %s AND state = 'unpaid'", keys
        )
        [(now,)] = await self.sql("SELECT now()")
        await until("a night has passed", lambda: self.is_true("max(began) > %s FROM nights", now))

    async def customer(self) -> None:
        while self.is_open:
            key, item = next(self.keys), random.choice([item for item in SUPPLY if item not in (SCARCE, PLENTY)])
            if (await self.view(item))["stock"] or random.random() < 0.2:
                clicks = random.choice([1, 1, 2])
                await asyncio.gather(*(self.buy(key, item) for _ in range(clicks)))
            await asyncio.sleep(0.2)

    async def buy(self, key: str, item: int) -> str:
        state = await self.request("PUT", f"/items/{item}/orders/{key}")
        self.told.add((key, state))
        return state

    async def view(self, item: int) -> dict:
        page = await self.request("GET", f"/items/{item}")
        self.counts["pages"] += 1
        self.counts["cached"] += "cache" in page
        return page

    async def request(self, method: str, path: str):
        """Send a request to any web process, again and again until one answers it."""

        async def answer():
            self.fleet.check()
            with contextlib.suppress(aiohttp.ClientConnectionError, aiohttp.ClientPayloadError):
                async with self.http.request(method, self.fleet.web_url() + path) as response:
                    if response.status != 503:
                        response.raise_for_status()
                        return await response.json()
            self.counts["retries"] += 1
            return None

        return await until(f"{method} {path} is answered", answer)

    async def sql(self, statement: str, *values: object) -> list[tuple]:
        self.fleet.check()
        cursor = await self.db.execute(statement, values)
        return await cursor.fetchall() if cursor.description else []

    async def is_true(self, query: str, *values: object) -> bool:
        return (await self.sql(f"SELECT {query}", *values))[0][0]


def say(text: str) -> None:
    print(f"{time.monotonic() - BEGAN:5.1f} s  {text}", flush=True)
