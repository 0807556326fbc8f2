"""Tasks that arrive while an event loop connects to a node share that one connection."""

import asyncio
import contextlib
import re
import time

import pytest

from holdfast.store.data.requests import ProbeNode, Round
from holdfast.store.transport import async_links
from tests.store.transport.test_links import PATIENCE_S, Asker, one_round

pytestmark = pytest.mark.live


def accepted(server):
    """Count the connections that a server has ever accepted, with the one that asks."""
    return int(re.search(rb"total_connections_received:(\d+)", server.command("INFO", "stats"))[1])


def test_a_request_that_begins_as_the_connection_opens_makes_no_second_one(redis_server, monkeypatch):
    monkeypatch.setattr(async_links, "CONNECT_S", PATIENCE_S)
    before = accepted(redis_server)
    with contextlib.closing(Asker("aio", {"a": redis_server.url})) as client:

        def ask():
            probe = one_round(Round({"a": [ProbeNode(client.map.origin)]}, bool, within_s=PATIENCE_S))
            return asyncio.create_task(client.link.run(probe, time.monotonic() + PATIENCE_S))

        async def ask_in_each_iteration_of_the_loop():
            calls = [ask()]
            while not calls[0].done():
                calls.append(ask())
                time.sleep(0.001)  # noqa: ASYNC251 - it slows the loop, or a slow server would get thousands of calls
                await asyncio.sleep(0)
            return await asyncio.gather(*calls)

        answers = client._runner.run(ask_in_each_iteration_of_the_loop())
    assert not [answer for answer in answers if isinstance(answer["a"], Exception)]
    assert accepted(redis_server) - before == 2  # the client's and this count's
