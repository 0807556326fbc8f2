"""A traced program whose first request takes a lock on each engine, and holds the locks until they were renewed.

Its arguments are the monitoring tool, the API, a Redis for its own work, and the engines' URLs. It prints between which
times it has only held the locks.
"""

import asyncio
import collections
import json
import sys
import time

import redis

import holdfast
from holdfast import aio
from tests.support.client_control import renew_now

TTL_S = 600.0
WAITS_S = (0.2, 1.0, 5.0, 30.0)
"""On a busy machine, a short wait may end before the engine has answered at all."""

monitor, api, own_redis, *urls = sys.argv[1:]
renewals = collections.Counter()


def span(name):
    if monitor == "ddtrace":
        from ddtrace.trace import tracer

        return tracer.trace(name)
    if monitor == "opentelemetry":
        from opentelemetry import trace

        return trace.get_tracer("program").start_as_current_span(name)
    import sentry_sdk

    return sentry_sdk.start_span(name=name)


def counting_renewals(url):
    return [lambda event: renewals.update([url] if event.kind == "renewed" else [])]


def pauses(clients):
    """Yield the length of a pause until each lease was renewed a few times in the background."""
    start_s = time.time()
    renewals.clear()
    while behind := [client for url, client in zip(urls, clients, strict=True) if renewals[url] < 3]:
        for client in behind:
            renew_now(client)
        yield 0.3
    end_s = time.time()
    with redis.Redis.from_url(own_redis) as client:
        client.echo("the application's own command")
    print(json.dumps([start_s, end_s]), flush=True)


def serve_in_a_thread():
    clients = [holdfast.connect(url, patience_s=60, hooks=counting_renewals(url)) for url in urls]
    rivals = [holdfast.connect(url, patience_s=60) for url in urls]
    with span("request"):
        leases = [client.lock("x", ttl_s=TTL_S).acquire() for client in clients]
        for rival in rivals:  # a wait starts the threads that listen for signals
            for timeout_s in WAITS_S:
                try:
                    rival.lock("x", timeout_s=timeout_s).acquire()
                except holdfast.AcquireTimeout:
                    break
                except holdfast.Unavailable:
                    continue
        for pause_s in pauses(clients):
            time.sleep(pause_s)
        for lease in leases:
            lease.release()
        for client in clients + rivals:
            client.close()


async def serve_in_a_task():
    clients = [aio.connect(url, patience_s=60, hooks=counting_renewals(url)) for url in urls]
    rivals = [aio.connect(url, patience_s=60) for url in urls]
    with span("request"):
        leases = [await client.lock("x", ttl_s=TTL_S).acquire() for client in clients]
        for rival in rivals:
            for timeout_s in WAITS_S:
                try:
                    await rival.lock("x", timeout_s=timeout_s).acquire()
                except holdfast.AcquireTimeout:
                    break
                except holdfast.Unavailable:
                    continue
        for pause_s in pauses(clients):
            await asyncio.sleep(pause_s)
        for lease in leases:
            await lease.release()
        for client in clients + rivals:
            await client.aclose()


if api == "sync":
    serve_in_a_thread()
else:
    asyncio.run(serve_in_a_task())
