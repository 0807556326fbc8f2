"""A traffic spike on one item, at ten times the shop's capacity, in which a worker and a web process are killed."""

import asyncio
import signal
import statistics
import time
from collections import defaultdict

import aiohttp
from sale import PLENTY, Sale, say
from world import until

OVERLOAD = 10
ORDERS = 200
"""Each stage lasts until so many orders are through, so a slow machine gives the same verdict."""
CHARGE_S = 0.25
STEADY_BUYERS = 40
"""A few more than the two web processes serve at a time."""
CONNECTIONS = 500


class Rush:
    """Customers who each send one order, and do not come back if they are turned away."""

    def __init__(self, sale: Sale) -> None:
        self.sale = sale
        self.is_on = True
        # For each kind of answer, how long each order has waited for it.
        self.waits_s = defaultdict[str, dict[str, float]](dict)

    async def run(self) -> None:
        self.sale.partners.charge_s = CHARGE_S
        capacity = await self.measure_capacity()
        say(f"the shop can serve {capacity:.0f} orders a second; now {OVERLOAD} times as many arrive")
        began = time.monotonic()
        arrivals = self.sale.tasks.create_task(self.arrive(OVERLOAD * capacity))
        await until("the shop sells in the rush", lambda: len(self.waits_s["served"]) >= ORDERS)
        await self.sale.kill_worker()
        await self.kill_web()
        await self.wait_for_shipments()
        self.is_on = False
        took_s = time.monotonic() - began
        await arrivals
        await self.report(took_s)

    async def measure_capacity(self) -> float:
        """Return the orders a second that the shop serves to customers who wait for their turn."""
        served_at = []

        async def buy_again_and_again() -> None:
            while len(served_at) < ORDERS:
                await self.sale.buy(next(self.sale.keys), PLENTY)
                served_at.append(time.monotonic())

        await asyncio.gather(*(buy_again_and_again() for _ in range(STEADY_BUYERS)))
        steady = served_at[STEADY_BUYERS:ORDERS]  # the first orders also wait for new connections
        return len(steady) / (steady[-1] - steady[0])

    async def arrive(self, per_s: float) -> None:
        """Send orders by the clock, whether or not the earlier ones are answered."""
        connections = asyncio.Semaphore(CONNECTIONS)
        due = time.monotonic()
        async with (
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as http,
            asyncio.TaskGroup() as orders,
        ):
            while self.is_on:
                due += 1 / per_s
                if (wait_s := due - time.monotonic()) > 0:
                    await asyncio.sleep(wait_s)
                await connections.acquire()
                orders.create_task(self.order(http, due)).add_done_callback(lambda _: connections.release())

    async def order(self, http: aiohttp.ClientSession, due: float) -> None:
        key = next(self.sale.keys)
        try:
            async with http.put(f"{self.sale.fleet.web_url()}/items/{PLENTY}/orders/{key}") as response:
                await response.read()  # or the connection could not be used again
                if response.status == 503:
                    answer = "turned away" if "Retry-After" in response.headers else "failed"
                else:
                    response.raise_for_status()
                    self.sale.told.add((key, await response.json()))
                    answer = "served"
        except aiohttp.ClientConnectionError, aiohttp.ClientPayloadError:
            answer = "cut off"
        self.waits_s[answer][key] = time.monotonic() - due

    async def kill_web(self) -> None:
        _, process, trap = await self.sale.catch("after the charge", PLENTY)
        await self.sale.fleet.end(process, signal.SIGKILL)
        trap.release.set()
        say(f"{process.name} is killed with orders under way")
        await self.sale.fleet.start("web")

    async def wait_for_shipments(self) -> None:
        [(now,)] = await self.sale.sql("SELECT now()")
        query = "count(*) >= %s FROM orders WHERE state = 'shipped' AND item = %s AND created > %s"
        await until("the shop sells after the kills", lambda: self.sale.is_true(query, ORDERS, PLENTY, now))
        say(f"{ORDERS} orders that came after the kills are shipped")

    async def report(self, took_s: float) -> None:
        say(f"the rush is over; {sum(map(len, self.waits_s.values())) / took_s:.0f} orders a second have arrived")
        for answer, by_key in self.waits_s.items():
            waits_ms = sorted(1e3 * wait_s for wait_s in by_key.values())
            count = len(waits_ms)
            times = (
                f"half within {statistics.median(waits_ms):.0f} ms, 99 % within {waits_ms[count * 99 // 100]:.0f} ms"
            )
            say(f"  {count} {answer}, {count / took_s:.0f} a second: {times}")
        turned_away = list(self.waits_s["turned away"])
        [(rows,)] = await self.sale.sql("SELECT count(*) FROM orders WHERE key = ANY(%s)", turned_away)
        say(f"  {rows} of those turned away have reached the database")
