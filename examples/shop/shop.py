"""A shop that charges no order twice and oversells no item, whichever process is killed or paused. See README.md.

    python shop.py web PORT      # takes orders and payments
    python shop.py worker        # ships the paid orders of its partitions, and settles the books at night
    python shop.py cache PORT    # keeps the pages of items

Start any number of each. They need HOLDFAST_URL, DATABASE_URL, PAYMENTS_URL and CARRIER_URL.
"""

import asyncio
import contextlib
import logging
import os
import signal
import sys
import time

import aiohttp
import psycopg
from aiohttp import web
from psycopg_pool import AsyncConnectionPool

import holdfast
import holdfast.aio
from holdfast import fence

HOST = "127.0.0.1"
PAYMENTS, CARRIER = os.environ["PAYMENTS_URL"], os.environ["CARRIER_URL"]
TTL_S = float(os.environ.get("TTL_S", "15"))
DAY_S = float(os.environ.get("DAY_S", "86400"))
PARTITIONS = 8
ORDERS_AT_ONCE = 16  # in each web process
ITEM = r"/items/{item:\d{1,9}}"
# holdfast's Unavailable and OutcomeUnknown are ConnectionErrors.
OUTAGES = (
    ConnectionError, TimeoutError,
    aiohttp.ClientError, psycopg.OperationalError, psycopg.errors.IdleInTransactionSessionTimeout,
)  # fmt: skip
TRY_AGAIN = (*OUTAGES, holdfast.LeaseLost, holdfast.StaleToken)

log = logging.getLogger("shop")


class Shop:
    """One process's connections, and the three roles that it can have."""

    def __init__(self, hf: holdfast.aio.Client, db: AsyncConnectionPool, http: aiohttp.ClientSession) -> None:
        self.hf, self.db, self.http = hf, db, http
        self.stopping = asyncio.Event()

    async def web(self, port: str) -> None:
        # The provider books every request that it gets. Without at_most_once, a retry would charge again after a
        # process has died between the charge and its record. The key is kept until long after a night has settled it.
        @self.hf.once("charge:{key}", keep_s=7 * 86_400, at_most_once=True, same_arguments=True, ttl_s=TTL_S)
        async def charge(key: str, cents: int) -> int:
            return await self.ask("POST", f"{PAYMENTS}/charges", json={"order": key, "cents": cents})

        @at_most(ORDERS_AT_ONCE)
        async def put_order(request: web.Request) -> web.Response:
            key, item = request.match_info["key"], int(request.match_info["item"])
            # The row comes first, so that the night finds an order for every charge.
            await self.sql(
                "INSERT INTO orders (key, item, cents) SELECT %s, id, cents FROM items WHERE id = %s "
                "ON CONFLICT DO NOTHING",
                key, item,
            )  # fmt: skip
            found = await self.sql("SELECT state, cents FROM orders WHERE key = %s AND item = %s", key, item)
            if not found:
                raise web.HTTPUnprocessableEntity(text="there is no such item, or the key belongs to another order")
            [(state, cents)] = found
            if state == "unpaid":
                with contextlib.suppress(holdfast.NoResult):  # only the provider knows, and the night will ask it
                    await charge(key, cents)
                    await self.sql("UPDATE orders SET state = 'paid' WHERE key = %s AND state = 'unpaid'", key)
                [(state,)] = await self.sql("SELECT state FROM orders WHERE key = %s", key)
            return web.json_response(state, status=202 if state == "unpaid" else 200)

        async def get_item(request: web.Request) -> web.Response:
            async def send(node: str) -> dict:
                return await self.ask("GET", f"http://{node}{request.path}", timeout=aiohttp.ClientTimeout(1))

            try:
                return web.json_response(await router.call(request.path, send))
            except TRY_AGAIN:  # no cache answers
                return web.json_response(await self.page(int(request.match_info["item"])))

        routes = web.put(ITEM + r"/orders/{key:[\w-]{1,64}}", put_order), web.get(ITEM, get_item)
        async with await self.hf.group("caches").ring() as ring:
            router = holdfast.aio.Router(ring, repeatable=True)
            async with serving(port, *routes):
                await self.until_stopped()

    async def worker(self) -> None:
        async def ship_partition(lease: holdfast.aio.PartitionLease) -> None:
            paid = "SELECT DISTINCT item FROM orders WHERE state = 'paid' AND mod(item, %s) = %s"
            try:
                for (item,) in await self.sql(paid, PARTITIONS, lease.partition):
                    await self.ship(item, lease)
            except OUTAGES as error:
                raise holdfast.Unavailable(repr(error)) from error  # run() retries after a pause

        async def stop() -> None:
            await self.until_stopped()
            share.stop()

        nightly = self.hf.once_per("settle", DAY_S, ttl_s=TTL_S)(self.settle)
        async with await self.hf.partitions("items", PARTITIONS, TTL_S).join() as share:
            await asyncio.gather(share.run(ship_partition), self.repeat(nightly, DAY_S / 4), stop())

    async def ship(self, item: int, lease: holdfast.aio.PartitionLease) -> None:
        """Give an item's stock to its oldest paid orders. Raises `StaleToken` if a later owner has taken over."""
        async with self.db.connection() as db, db.transaction(), db.cursor() as cursor:
            await fence.row(cursor, "items", {"id": item}, lease)  # what we read next, no earlier owner can change
            await cursor.execute("SELECT stock FROM items WHERE id = %s", [item])
            [(stock,)] = await cursor.fetchall()
            await cursor.execute(
                "SELECT key FROM orders WHERE state = 'paid' AND item = %s ORDER BY created LIMIT 100", [item]
            )
            keys = [key for (key,) in await cursor.fetchall()]

        # No transaction stays open while another company answers. So only the fence tells whether `stock` still holds.
        served, refused = keys[:stock], keys[stock:]
        day = await self.ask("POST", f"{CARRIER}/quotes", json={"orders": served}) if served else None

        async with self.db.connection() as db, db.transaction(), db.cursor() as cursor:
            await fence.row(cursor, "items", {"id": item}, lease)
            await cursor.execute("UPDATE items SET stock = %s WHERE id = %s", [stock - len(served), item])
            await cursor.execute(
                "UPDATE orders SET state = 'shipped', delivery = %s WHERE key = ANY(%s)", [day, served]
            )
            await cursor.execute("UPDATE orders SET state = 'sold out' WHERE key = ANY(%s)", [refused])

    async def settle(self) -> None:
        """Decide the payments that are in doubt, and refund what was not shipped.

        Each step may be repeated, because once_per runs the job again if its process dies or is paused.
        """
        [(began,)] = await self.sql("SELECT now()")
        charges = await self.ask("GET", f"{PAYMENTS}/charges")  # those that are not refunded
        charged = [charge["order"] for charge in charges]
        await self.sql(
            "UPDATE orders SET state = CASE WHEN key = ANY(%s) THEN 'paid' ELSE 'cancelled' END "
            "WHERE state = 'unpaid' AND created < %s - interval '1 hour'",
            charged, began,
        )  # fmt: skip
        # A paused process can still charge an order that is cancelled. The next night finds that charge here.
        rows = await self.sql(
            "SELECT key FROM orders WHERE key = ANY(%s) AND state IN ('cancelled', 'sold out')", charged
        )
        unshipped = {key for (key,) in rows}
        refunds = [charge["id"] for charge in charges if charge["order"] in unshipped]
        for charge_id in refunds:
            await self.ask("PUT", f"{PAYMENTS}/charges/{charge_id}/refund")
        await self.sql("INSERT INTO nights VALUES (%s, %s)", began, len(refunds))

    async def cache(self, port: str) -> None:
        node, pages = f"{HOST}:{port}", {}

        async def get_item(request: web.Request) -> web.Response:
            item = int(request.match_info["item"])
            # Pages expire, because nobody tells a cache of a sale. Orders never rely on a page's stock.
            if item not in pages or pages[item][0] < time.monotonic():
                pages[item] = time.monotonic() + 1, await self.page(item)
            return web.json_response({**pages[item][1], "cache": node})

        async with serving(port, web.get(ITEM, get_item)):
            member = await self.hf.group("caches").join(node.encode(), TTL_S)
            await self.until_stopped()
            await member.drain()  # the rings drop this node while it still answers

    async def page(self, item: int) -> dict:
        for cents, stock in await self.sql("SELECT cents, stock FROM items WHERE id = %s", item):
            return {"cents": cents, "stock": stock}
        raise web.HTTPNotFound

    async def sql(self, statement: str, *values: object) -> list[tuple]:
        async with self.db.connection() as db:
            cursor = await db.execute(statement, values)
            return await cursor.fetchall() if cursor.description else []

    async def ask(self, method: str, url: str, **options):
        async with self.http.request(method, url, raise_for_status=True, **options) as response:
            return await response.json()

    async def repeat(self, step, pause_s: float) -> None:
        """Call ``step`` until SIGTERM, which lets a step that has begun finish."""
        while not self.stopping.is_set():
            try:
                await step()
            except TRY_AGAIN as error:
                log.warning("%s: %r", step.__name__, error)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.stopping.wait(), pause_s)

    async def until_stopped(self) -> None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self.stopping.set)
        log.info("ready")
        await self.stopping.wait()


def at_most(requests: int):
    """Let a handler work on so many requests at a time, and turn the others away before they cost anything."""
    places = asyncio.Semaphore(requests)

    def decorate(handler):
        async def limited(request: web.Request) -> web.StreamResponse:
            # In a rush, a queue would only grow, until the shop works for customers who have left.
            if places.locked():
                return web.Response(status=503, text="the shop is busy", headers={"Retry-After": "1"})
            async with places:
                return await handler(request)

        return limited

    return decorate


@web.middleware
async def try_again_later(request: web.Request, handler) -> web.StreamResponse:
    try:
        return await handler(request)
    except TRY_AGAIN as error:
        log.warning("%s: %r", request.path, error)
        raise web.HTTPServiceUnavailable(text="send the same request again") from error


@contextlib.asynccontextmanager
async def serving(port: str, *routes: web.RouteDef):
    """Serve inside the block, and finish the open requests at its end."""
    app = web.Application(middlewares=[try_again_later])
    app.add_routes(routes)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    try:
        await web.TCPSite(runner, HOST, int(port)).start()
        yield
    finally:
        await runner.cleanup()


async def main(role: str, *arguments: str) -> None:
    # A process that is paused inside a transaction would keep its rows locked against the next owner.
    settings = {"autocommit": True, "options": "-c idle_in_transaction_session_timeout=30s"}
    async with (
        holdfast.aio.connect(os.environ["HOLDFAST_URL"], patience_s=30, fail_fast_s=2) as hf,
        AsyncConnectionPool(os.environ["DATABASE_URL"], min_size=1, max_size=4, kwargs=settings, open=False) as db,
        aiohttp.ClientSession() as http,
    ):
        shop = Shop(hf, db, http)
        await {"web": shop.web, "worker": shop.worker, "cache": shop.cache}[role](*arguments)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s: %(message)s")
    asyncio.run(main(*sys.argv[1:]))
