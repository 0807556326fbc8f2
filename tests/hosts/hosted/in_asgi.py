import asyncio
from urllib.parse import parse_qsl

import job

from holdfast import aio

ahf = aio.connect()


async def run(client, name, lock, ttl_s):
    with job.noting_the_end(name):
        async with client.lock(lock, ttl_s=float(ttl_s)) as lease:
            with job.inside(name, lease):
                cell = await client.cell(lock).open(lease)
                while job.is_stalled(name):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
                await cell.put(b"%d" % (int(cell.value or 0) + 1))


async def application(scope, receive, send):
    if scope["type"] == "lifespan":
        await receive()
        await send({"type": "lifespan.startup.complete"})
        await receive()
        await ahf.aclose()
        await send({"type": "lifespan.shutdown.complete"})
        return
    await run(ahf, **dict(parse_qsl(scope["query_string"].decode())))
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body"})
