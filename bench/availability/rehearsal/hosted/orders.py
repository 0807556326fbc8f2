"""A service with a lock for each order, for WSGI and ASGI. A request without an order is a page without a lock."""

import asyncio
import contextlib
import json
import time
from urllib.parse import unquote

from notes import alone_in, note

import holdfast
from holdfast import aio

TRY_AGAIN = (holdfast.AcquireTimeout, holdfast.LeaseLost, holdfast.OutcomeUnknown, holdfast.Unavailable)
WORK_S = 0.01

hf = holdfast.connect()
ahf = aio.connect()

# Many applications take a lock at import. A host then forks its workers from a process that has used the client.
with hf.lock("migrations"), alone_in("migrations"):
    pass


@contextlib.contextmanager
def answering(number):
    began = time.monotonic()
    try:
        yield
    except TRY_AGAIN as error:
        note("refused", number=number, took_s=time.monotonic() - began, error=repr(error))
    except Exception as error:
        note("crashed", number=number, error=repr(error))
    else:
        note("served", number=number)


def serve(number, order=None, work_s=WORK_S, **options):
    with answering(number):
        if order is not None:
            with hf.lock(order, **options), alone_in(order):
                note("holding", number=number)
                time.sleep(work_s)


async def serve_async(number, order=None, work_s=WORK_S, **options):
    with answering(number):
        if order is not None:
            async with ahf.lock(order, **options):
                with alone_in(order):
                    note("holding", number=number)
                    await asyncio.sleep(work_s)


def wsgi(environ, start_response):
    serve(**json.loads(unquote(environ["QUERY_STRING"])))
    start_response("204 No Content", [])
    return []


async def asgi(scope, receive, send):
    await serve_async(**json.loads(unquote(scope["query_string"])))
    await send({"type": "http.response.start", "status": 204, "headers": []})
    await send({"type": "http.response.body"})
