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

TTL_S = 9.0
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


def pauses():
    """Yield the length of a pause until each lease has had a whole renewal. The first may be under way already."""
    start_s = time.time()
    renewals.clear()
    while min(renewals[url] for url in urls) < 2:
        yield 0.05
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
            try:
                rival.lock("x", timeout_s=0.3).acquire()
            except holdfast.AcquireTimeout:
                continue
            raise AssertionError("the lock was acquired twice")
        for pause_s in pauses():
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
            try:
                await rival.lock("x", timeout_s=0.3).acquire()
            except holdfast.AcquireTimeout:
                continue
            raise AssertionError("the lock was acquired twice")
        for pause_s in pauses():
            await asyncio.sleep(pause_s)
        for lease in leases:
            await lease.release()
        for client in clients + rivals:
            await client.aclose()


if api == "sync":
    serve_in_a_thread()
else:
    asyncio.run(serve_in_a_task())
