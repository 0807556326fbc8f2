"""Background work belongs to no request. What is told about a lease is told in the context of its own request."""

import asyncio
import contextlib
import contextvars
import gc
import logging
import queue
import threading
import types
import weakref
from functools import partial

import pytest

import holdfast
from holdfast import aio
from holdfast.lab.servers import eventually
from tests.support.apis import go
from tests.support.engines import DOCUMENT_STORES, ENGINES

request_name = contextvars.ContextVar("request_name", default=None)
PATIENCE_S = 60


class Request:
    """What a tracer keeps in a context variable."""


class OnThreads:
    """Runs each request of a blocking client in a context of its own."""

    module = holdfast
    run = staticmethod(lambda main: asyncio.run(main()))
    sleep = staticmethod(asyncio.sleep)

    async def serve(self, handler, *args):
        return await asyncio.create_task(handler(*args))

    async def close(self, client):
        client.close()


class OnAsyncio(OnThreads):
    module = aio

    async def close(self, client):
        await client.aclose()


class OnTrio(OnAsyncio):
    def __init__(self):
        self.trio = pytest.importorskip("trio")
        self.run = self.trio.run
        self.sleep = self.trio.sleep

    async def serve(self, handler, *args):
        results = []

        async def handle():
            results.append(await handler(*args))

        async with self.trio.open_nursery() as nursery:
            nursery.start_soon(handle)
        return results[0]


HOSTS = {"threads": OnThreads, "aio": OnAsyncio, "trio": OnTrio}


@pytest.fixture(params=HOSTS)
def host(request):
    return HOSTS[request.param]()


async def until(host, is_true):
    for _ in range(PATIENCE_S * 20):
        if is_true():
            return
        await host.sleep(0.05)
    raise AssertionError("the condition never came true")


@pytest.fixture
def log_lines():
    """The warnings of holdfast, each with the name of the request that a log filter would find."""
    lines = []

    class Handler(logging.Handler):
        def emit(self, record):
            lines.append((record.getMessage(), request_name.get()))

    handler = Handler(logging.WARNING)
    logging.getLogger("holdfast").addHandler(handler)
    yield lines
    logging.getLogger("holdfast").removeHandler(handler)


@pytest.fixture
def threads_inherit(monkeypatch):
    """Pass the context on to each new thread, as tracers and a free-threaded Python do."""
    start = threading.Thread.start

    def start_with_context(thread):
        if not thread.name.startswith("pymongo"):  # that driver starts its own threads at its first request
            run = partial(contextvars.copy_context().run, thread.run)
            thread.run = types.MethodType(lambda _: run(), thread)  # Sentry, which wraps it too, expects a method
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_with_context)


@pytest.fixture
def cancelled_timers_forget(monkeypatch):
    """asyncio keeps the context of a cancelled timer until that would have been due."""
    cancel = asyncio.TimerHandle.cancel

    def cancel_and_forget(timer):
        cancel(timer)
        timer._context = None

    monkeypatch.setattr(asyncio.TimerHandle, "cancel", cancel_and_forget)


@pytest.mark.live
@pytest.mark.usefixtures("threads_inherit", "cancelled_timers_forget")
@pytest.mark.parametrize("name", ["threads", "aio"])
@pytest.mark.parametrize("engine", [*ENGINES, *DOCUMENT_STORES])
def test_a_client_keeps_nothing_of_the_request_that_first_used_it(engine, name, request):
    """A thread, task, timer or reader that had inherited the request's context would keep the request alive."""
    url = "memory://contexts" if engine == "memory" else request.getfixturevalue(f"{engine}_url")
    host = HOSTS[name]()

    async def wait_in_vain(client):
        for timeout_s in (0.3, 2.0, 15.0):
            with contextlib.suppress(holdfast.Unavailable):  # a busy engine may not have answered in so short a time
                await go(client.lock("taken").acquire(timeout_s))

    async def first_request(client):
        request_name.set(served := Request())
        lease = await go(client.lock("x").acquire(PATIENCE_S))
        with pytest.raises(holdfast.AcquireTimeout):
            await wait_in_vain(client)  # a wait starts all that listens for signals
        await go(lease.release())
        return weakref.ref(served)

    async def main():
        client = host.module.connect(url, patience_s=PATIENCE_S)
        try:
            served = await host.serve(first_request, client)
            await until(host, lambda: gc.collect() >= 0 and served() is None)
        finally:
            await host.close(client)

    with holdfast.connect(url, patience_s=PATIENCE_S) as other, other.lock("taken"):
        host.run(main)


@pytest.mark.parametrize("is_sticky", [False, True])
def test_a_loss_is_told_in_the_context_of_the_request_that_had_the_lease(host, is_sticky, log_lines, threads_inherit):
    seen = {}

    def hook(event):
        if event.kind in ("renewed", "lost"):
            seen[event.kind] = request_name.get()

    async def note_later():
        await host.sleep(0)
        seen["async on_lost"] = request_name.get()

    async def handle(client, name):
        request_name.set(name)
        lease = await go(client.lock("x", sticky=is_sticky, ttl_s=3).acquire())
        if name == "first":
            await go(lease.release())
        return lease

    async def main():
        client = host.module.connect(f"memory://loss-{id(seen)}", hooks=[hook])
        await host.serve(handle, client, "first")
        lease = await host.serve(handle, client, "second")
        request_name.set("a bystander")
        lease.on_lost(lambda: seen.update(on_lost=request_name.get()))
        if host.module is aio:
            lease.on_lost(note_later)
        await until(host, lambda: seen.get("renewed"))
        claim_state = lease._held_claim_state()
        client.session.registry.revoke(claim_state, "the test has ended it")
        await until(host, lambda: len(seen) == (4 if host.module is aio else 3) and log_lines)
        await host.close(client)

    host.run(main)
    assert set(seen.values()) == {"second"}
    assert [name for line, name in log_lines if line.startswith("lost lock:x")] == ["second"]


@pytest.mark.parametrize(("names", "owner"), [(["first", "second"], None), (["first", "first"], "first")])
def test_a_line_about_several_leases_belongs_to_a_request_only_if_all_do(log_lines, names, owner):
    def handle(number, name):
        request_name.set(name)
        return client.lock(f"x{number}").acquire()

    with holdfast.connect("memory://several") as client:
        leases = [contextvars.copy_context().run(handle, number, name) for number, name in enumerate(names)]
        client.session.registry.warnings._next_at = float("inf")
        for lease in leases:
            client.session.registry.revoke(lease._claim_state, "the test has ended it")
        contextvars.copy_context().run(lambda: request_name.set("the closer") and client.close())
    assert [(line.count("(token"), name) for line, name in log_lines] == [(2, owner)]


@pytest.mark.live
@pytest.mark.parametrize("engine", ["redis", "postgres"])
def test_the_code_that_opens_connections_sees_the_variables_of_the_start(engine, request):
    url, seen = request.getfixturevalue(f"{engine}_url"), set()

    def redis_client():
        redis = pytest.importorskip("redis.asyncio")

        class Provider:
            def get_credentials(self):
                seen.add(request_name.get())
                return "default", "any password"

            async def get_credentials_async(self):
                return self.get_credentials()

        return redis.Redis.from_url(url, credential_provider=Provider())

    def connect_postgres():
        seen.add(request_name.get())
        return pytest.importorskip("psycopg").connect(url.partition("?")[0])

    async def main():
        request_name.set("the start")
        async with aio.connect(redis_client() if engine == "redis" else connect_postgres) as client, client.lock("x"):
            pass

    asyncio.run(main())
    assert seen == {"the start"}


def test_a_hook_can_set_a_variable_for_the_code_under_the_lock():
    tokens = []

    def hook(event):
        if event.kind == "held":
            tokens.append(request_name.set("under the lock"))
        elif event.kind == "released":
            request_name.reset(tokens.pop())

    with holdfast.connect("memory://hook", hooks=[hook]) as client:
        with client.lock("x"):
            assert request_name.get() == "under the lock"
        assert request_name.get() is None


def test_a_release_by_other_code_is_reported_in_the_context_of_the_acquirer():
    seen = []

    def run_as(name, function):
        return contextvars.copy_context().run(lambda: request_name.set(name) and function())

    with holdfast.connect("memory://other", hooks=[lambda _: seen.append(request_name.get())]) as client:
        lease = run_as("acquirer", client.lock("x").acquire)
        run_as("releaser", lease.release)
    assert seen == ["acquirer", "acquirer"]


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_variable_with_the_current_lease_keeps_no_chain_of_earlier_ones(is_lost):
    def work(client):
        references = []
        for _ in range(3):
            request_name.set(lease := client.lock("x").acquire())
            references.append(weakref.ref(lease))
            if is_lost:
                client.session.registry.revoke(lease._claim_state, "the test has ended it")
            else:
                lease.release()
        eventually(lambda: gc.collect() >= 0 and references[0]() is None)

    with holdfast.connect("memory://chain", hooks=[lambda _: None]) as client:
        contextvars.copy_context().run(work, client)


def test_the_callbacks_and_events_of_partitions_have_the_context_of_the_code_that_joined(host):
    seen = queue.SimpleQueue()

    def hook(event):
        if event.turnstile.kind == "partition" and event.kind == "held":
            seen.put(request_name.get())

    async def join(client):
        request_name.set("worker")
        return await go(client.partitions("jobs", 1).join(on_assigned=lambda *_: seen.put(request_name.get())))

    async def main():
        client = host.module.connect(f"memory://partitions-{id(seen)}", hooks=[hook])
        share = await host.serve(join, client)
        await until(host, lambda: seen.qsize() == 2)
        await go(share.leave())
        await host.close(client)

    host.run(main)
    assert [seen.get(), seen.get()] == ["worker", "worker"]
