"""Real HTTP servers are killed and stopped under load, behind a router of each API."""

import asyncio
import contextlib
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from bench.common import serving
from bench.routing import __main__ as routing
from bench.routing.http_servers import HttpServer, ask
from holdfast import HashRing, Router, aio
from holdfast.lab.servers import eventually
from tests.support.blocking import Loop

TIMEOUT_S = 2.0


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(signal, "SIGSTOP"), reason="this system cannot stop a process")
def test_no_call_fails_and_few_wait_while_one_of_five_servers_is_killed_or_stopped(api_name: str) -> None:
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(serving(HttpServer)) for _ in range(5)]
        ring, sent = HashRing([server.node for server in servers]), list[str]()
        blocking, tasks = Router(ring, repeatable=True), aio.Router(ring, repeatable=True)
        router = blocking if api_name == "sync" else tasks
        pool, loop = stack.enter_context(ThreadPoolExecutor(routing.THREADS)), Loop()
        stack.callback(loop.close)

        def call(key: str, _: object) -> str:
            def send(node: str) -> str:
                sent.append(node)
                return ask(node, "GET", key, TIMEOUT_S).node

            if router is blocking:
                return blocking.call(key, send)
            return str(loop.run(tasks.call(key, lambda node: asyncio.wrap_future(pool.submit(send, node)))))

        def storm(server: HttpServer, fault: str) -> None:
            with routing.harmed(server, fault):
                eventually(lambda: server.node in router.avoided())
                since = len(sent)
                eventually(lambda: len(sent) >= since + 300)
                assert Counter(sent[since:])[server.node] <= 25, "its share would be 60"
            ended = len(calls)
            eventually(lambda: server.node in {call.node for call in calls[ended:]} - router.avoided().keys())

        with routing.load(call) as calls:
            eventually(lambda: {call.node for call in calls} >= ring.nodes.keys())
            storm(servers[0], "dead")
            storm(servers[1], "hung")
    assert all(call.node for call in calls)


@pytest.mark.slow
def test_the_bench_counts_what_a_fault_costs() -> None:
    cost = routing.cost_of("Router", "overloaded", 1.0)
    assert (cost.failed, cost.twice_posts) == (0, 0)
    assert cost.twice > 0


def test_the_bench_times_each_kind_of_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(routing, "KEYS", routing.KEYS[:20])
    assert {"Router.call", "HashClient.get"} <= {name for name, _ in routing.costs(1)}
