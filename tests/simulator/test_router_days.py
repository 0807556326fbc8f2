"""On ordinary days, a router serves the calls that a loop over a bare ring serves."""

import asyncio
import contextlib
import socket
import sys
from collections import Counter
from functools import partial

import pytest

from simulator.days.router import OTHER_ORDER, RETRY_WITHHELD, Day, Request, compare, draw, failures, lost_calls

KNOWN_LOSSES = {
    RETRY_WITHHELD: {
        13: 30, 399: 1, 464: 4, 479: 3, 485: 2, 504: 1, 508: 3, 683: 13, 864: 2, 958: 1,
    },
    OTHER_ORDER: {
        173: 1, 200: 8, 473: 2, 590: 1, 656: 4, 743: 7, 806: 1, 836: 1, 896: 8, 926: 2,
    },
}  # fmt: skip
"""How many calls each red day loses, by its seed. Each has two troubles. simulator/README.md explains both kinds."""

TIMEOUT_S = 0.5
LATEST_ANSWER = 0.6
"""The share of a timeout within which a real node answers, if at all, so that a busy machine does not decide a try."""


@pytest.mark.parametrize(
    "first", [pytest.param(first, marks=[pytest.mark.slow] if first > 300 else []) for first in range(1, 1001, 100)]
)
def test_only_the_known_days_are_red_and_none_leaves_an_idle_node_unused(first: int) -> None:
    seeds = range(first, first + 100)
    lost = Counter((line.partition(":")[0], seed) for seed in seeds for line in failures(draw(seed)))
    known = {(kind, seed): days[seed] for kind, days in KNOWN_LOSSES.items() for seed in days if seed in seeds}
    assert lost == known


class Nodes:
    """TCP servers on loopback that go through a day. A request is its number in the day, on one line."""

    def __init__(self, day: Day, stack: contextlib.ExitStack) -> None:
        self._day = day
        self._stack = stack
        self._now = asyncio.get_running_loop().time
        self._began_at = self._now()
        self._ports = {node: self._reserve_port() for node in day.nodes}
        self._connections = {node: set[asyncio.StreamWriter]() for node in day.nodes}

    def _reserve_port(self) -> int:
        """Bind a port without listening, so that no other program takes it while its node is down."""
        holder = self._stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return int(holder.getsockname()[1])

    async def keep_up(self, node: str) -> None:
        """Serve as a node until cancelled, apart from its restarts."""
        listen = partial(asyncio.start_server, partial(self._answer, node), "127.0.0.1", self._ports[node])
        server = await listen()
        try:
            for outage in self._day.outages:
                if outage.node == node and outage.refuses:
                    await self._sleep_until(outage.since)
                    server.close()
                    for writer in self._connections[node]:
                        writer.transport.abort()
                    await self._sleep_until(outage.until)
                    server = await listen()
            await asyncio.Event().wait()
        finally:
            server.close()

    async def _sleep_until(self, at: float) -> None:
        await asyncio.sleep(self._began_at + at * TIMEOUT_S - self._now())

    async def _answer(self, node: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections[node].add(writer)
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            request = self._day.requests[int(await reader.readuntil())]
            is_lost = self._day.outage_at(node, (self._now() - self._began_at) / TIMEOUT_S) is not None
            if is_lost or request.takes > 1:
                await reader.read()  # until the caller gives up
            else:
                await asyncio.sleep(min(request.takes, LATEST_ANSWER) * TIMEOUT_S)
                writer.write(b"" if request.breaks else b"served\n")
        self._connections[node].remove(writer)

    async def send(self, request: Request, node: str) -> None:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection("127.0.0.1", self._ports[node])
            with contextlib.closing(writer):
                writer.write(b"%d\n" % self._day.requests.index(request))
                if not await reader.readline():
                    raise ConnectionResetError(node)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="a server listens on a port that another socket has bound")
@pytest.mark.parametrize("day", [draw(seed) for seed in (21, 22, 35, 59)], ids=repr)
def test_on_real_sockets_the_router_serves_what_the_loop_serves(day: Day) -> None:
    async def main() -> None:
        with contextlib.ExitStack() as stack:
            nodes = Nodes(day, stack)
            for node in day.nodes:
                stack.callback(asyncio.create_task(nodes.keep_up(node)).cancel)
            endings = await compare(day, nodes.send, TIMEOUT_S)
        assert lost_calls(day, endings) == []
        assert any(ending.router_served and len(ending.tried) > 1 for ending in endings), "no call failed over"

    asyncio.run(main())
