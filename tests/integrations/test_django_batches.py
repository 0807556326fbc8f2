"""`batched` in a Django program: a batch is like a request, and never part of its caller's transaction."""

import asyncio
import threading
import unittest

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connections, transaction
from django.test import TestCase

import holdfast
from holdfast import BatchFailed, Misuse, aio, testing
from holdfast.integrations import django as ours
from holdfast.lab.servers import eventually
from tests.support.django_live import clients


@pytest.fixture
def database(tmp_path, monkeypatch):
    """Return the settings by which new threads connect to "other". Django never closes a database in memory."""
    settings = {**connections.settings["other"], "NAME": str(tmp_path / "shop.db")}
    connections["other"]  # this thread keeps its connection
    monkeypatch.setitem(connections.settings, "other", settings)
    return settings


def connect():
    """Return this thread's connection of Django, and the driver's connection in it."""
    connections["other"].ensure_connection()
    return connections["other"], connections["other"].connection


def query(lease, items):
    return [connect() for _ in items]


def echo(lease, items):
    return items


async def async_echo(lease, items):
    return items


def wait_until_idle(hf):
    eventually(lambda: hf.session.runtime.batch_threads._idle)


def test_a_batch_closes_its_connection_before_it_answers_even_after_an_error(database):
    used = []

    def fail(lease, items):
        used.append(connect()[0])
        raise KeyError

    with clients({"URL": "memory://batches"}) as hf:
        wrapper, _ = hf.batched("x").call(query, 1)
        assert wrapper.connection is None
        with pytest.raises(BatchFailed):
            hf.batched("x").call(fail, 1)
        assert used[0].connection is None


def test_a_persistent_connection_is_reused_until_it_is_too_old_or_the_client_closes(database):
    database["CONN_MAX_AGE"] = 600
    with holdfast.connect("memory://") as hf:
        wrapper, first = hf.batched("x").call(query, 1)
        wait_until_idle(hf)
        assert hf.batched("x").call(query, 2) == (wrapper, first)
        wait_until_idle(hf)
        wrapper.close_at = 0
        assert hf.batched("x").call(query, 3)[1] is not first
        assert wrapper.connection is not None
    assert wrapper.connection is None


def test_the_thread_of_a_fake_client_closes_a_persistent_connection_too(database):
    database["CONN_MAX_AGE"] = 600
    with testing.client() as hf:
        wrapper, _ = hf.batched("x").call(query, 1)
    assert wrapper.connection is None


def test_a_connection_that_fails_to_close_does_not_fail_the_batch(database, caplog):
    def break_connection(lease, items):
        connect()[0].close_if_unusable_or_obsolete = lambda: 1 / 0
        return items

    with holdfast.connect("memory://") as hf:
        assert hf.batched("x").call(break_connection, 7) == 7
    assert "could not close the database connections" in caplog.text
    caplog.clear()


def test_async_queries_run_in_a_thread_of_the_batch_whose_connection_is_closed(database):
    database["CONN_MAX_AGE"] = 600

    async def async_query(lease, items):
        return [await sync_to_async(lambda: (connect()[0], threading.current_thread()))()]

    @async_to_sync
    async def view():
        async with aio.connect("memory://") as hf:
            return await hf.batched("x").call(async_query, 1)

    wrapper, thread = view()
    assert wrapper.connection is None
    assert thread is not threading.current_thread()


def call_blocking():
    with holdfast.connect("memory://") as hf:
        return hf.batched("x")(echo)(7)


@async_to_sync
async def call_async():
    async with aio.connect("memory://") as hf:
        return await hf.batched("x").call(async_echo, 7)


@async_to_sync
async def call_blocking_from_async():
    return await sync_to_async(call_blocking)()


def call_djangos_client():
    with clients({"URL": "memory://batches"}):
        return ours.hf.batched("x").call(echo, 7)


CALLS = [call_blocking, call_djangos_client, call_async, call_blocking_from_async]


@pytest.mark.parametrize("call", CALLS, ids=["blocking", "hf", "async_to_sync", "sync_to_async"])
def test_a_call_is_refused_in_any_transaction_but_that_of_a_test_case(call):
    def check():
        assert call() == 7
        with transaction.atomic("other"), pytest.raises(Misuse, match=r"lock:x .* inside Django's atomic"):
            call()

    class Case(TestCase):
        databases = "__all__"

        def test(self):
            check()

    check()
    result = unittest.TestResult()
    unittest.TestSuite([Case("test")]).run(result)
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


def test_a_task_that_outlives_its_view_may_call():
    async def main():
        async with aio.connect("memory://") as hf:
            has_returned = asyncio.Event()

            async def later():
                await has_returned.wait()
                return await hf.batched("x").call(async_echo, 7)

            async def view():
                return [asyncio.create_task(later())]

            (task,) = await sync_to_async(async_to_sync(view))()
            has_returned.set()
            return await task

    assert asyncio.run(main()) == 7
