"""The connections of one event loop to the nodes of a quorum, one to each node, shared by all tasks."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from ...contract import LISTEN_S, Deliver, Request
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unsupported
from ...model import Turnstile
from ..common.operations import run_async
from ..redis.nodes.async_connections import AsyncNodeConnections
from ..redis.target import RedisTarget
from .nodes import GRACE_S, NOT_ASKED, QuorumNodes
from .rounds import Operation, QuorumRound
from .signals import AsyncQuorumSubscribers

T = TypeVar("T")


class _RoundReplies:
    """The replies to a request that was sent to several Redis servers."""

    # The future `done` is resolved as soon as enough servers have replied.

    def __init__(self, round: QuorumRound, nodes: QuorumNodes) -> None:
        self.replies: list[Any] = [None if node in round.bodies else NOT_ASKED for node in range(nodes.size)]
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._round, self._nodes = round, nodes

    def receive(self, node: int, reply: Any) -> None:
        if not self.done.done():
            self.replies[node] = self._nodes.parse(reply)
            self.check()

    def check(self) -> None:
        if self._round.enough(self.replies):
            self.end()

    def end(self) -> None:
        if not self.done.done():
            self.done.set_result(None)

    def is_awaited(self) -> bool:
        return not self.done.done()


class AsyncQuorumLink:
    """One client's connections to the Redis servers of a quorum, shared by all tasks of an event loop."""

    # The Redis servers are independent of each other, and a majority of them must agree to grant a lock.

    lifeline = None

    def __init__(self, targets: list[RedisTarget]) -> None:
        self._targets = targets
        self._start()

    def _start(self) -> None:
        self.inbox = secrets.token_hex(8)
        self._nodes = QuorumNodes(self._targets)
        self._connections = AsyncNodeConnections(self._nodes)
        # Maps the id of a claim (an entry in a lock's queue) to a mutex that serializes the operations on that claim.
        self._claims: dict[str, asyncio.Lock] = {}
        self._subscribers = AsyncQuorumSubscribers(self._targets, self.inbox)
        self._closed = False

    # The following methods run requests on the Redis servers of the quorum.

    async def call(self, request: Request[T], timeout_s: float) -> T:
        return await self._call(request, asyncio.get_running_loop().time() + timeout_s)

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        until = asyncio.get_running_loop().time() + timeout_s
        replies: list[T | Exception] = await asyncio.gather(*[self._attempt(one, until) for one in requests])
        return replies

    async def _attempt(self, request: Request[Any], until: float) -> Any:
        try:
            return await self._call(request, until)
        except HoldfastError as error:
            return error

    async def _call(self, request: Request[T], until: float) -> T:
        start, claim_id = request.body.start, request.body.claim_id
        if not claim_id:
            return request.parse(await self._run(start, until))
        lock = self._claims.setdefault(claim_id, asyncio.Lock())
        try:
            async with asyncio.timeout_at(until):
                await lock.acquire()
        except TimeoutError:
            raise OutcomeUnknown(
                "an earlier request for this lock is still running and may yet take effect; the new request "
                "timed out waiting for it, and was not sent"
            ) from None
        try:
            return request.parse(await self._run(start, until))
        finally:
            lock.release()
            if not lock.locked() and not getattr(lock, "_waiters", None):
                self._claims.pop(claim_id, None)

    async def _run(self, start: Callable[[QuorumNodes], Operation[T]], until: float) -> T:
        nodes = self._nodes
        await self._connect(until)
        loop = asyncio.get_running_loop()
        operation = nodes.with_readmission(start, lambda: loop.time() >= until)
        outcome = await run_async(operation, lambda round: self._exchange(round, until))
        nodes.has_served = True
        return outcome

    async def _connect(self, until: float) -> None:
        """Connect to all Redis servers of the quorum that are not connected.

        Wait for a majority, and briefly for the others.
        """
        if self._closed:
            raise Misuse("this client is closed")
        nodes, connections = self._nodes, self._connections
        missing = [node for node in range(nodes.size) if connections.get(node) is None]
        if not missing:
            return
        loop = asyncio.get_running_loop()
        started = loop.time()
        for node in missing:
            if nodes.all[node].may_connect():
                connections.connect(node, max(GRACE_S, until - started))
        while connections.connecting:
            connected = sum(connections.get(node) is not None for node in range(nodes.size))
            left_s = nodes.connect_until(connected, connections.connecting, started, until) - loop.time()
            if left_s <= 0:
                break
            await asyncio.wait(connections.connecting.values(), timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
            connections.raise_refusal()
        connections.raise_refusal()

    async def _exchange(self, round: QuorumRound, until: float) -> list[Any]:
        """Send requests to several Redis servers. Return each server's reply, or None if the reply is missing."""
        received = _RoundReplies(round, self._nodes)
        for node, body in round.bodies.items():
            connection = self._connections.get(node)
            if connection is None:
                received.replies[node] = self._nodes.all[node].error
            else:
                connection.send(body, partial(received.receive, node), received.is_awaited)
        received.check()
        loop = asyncio.get_running_loop()
        timer = loop.call_at(min(until, loop.time() + round.within_s), received.end)
        try:
            await received.done
        finally:
            timer.cancel()
            received.end()
        return received.replies

    # The following methods subscribe to the servers' notifications about locks.

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        if self._closed:
            raise Misuse("this client is closed")
        return await self._subscribers.listen(deliver, resync, timeout_s)

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        raise Unsupported(
            "the quorum engine has no groups feature: to watch members join or leave a group, use another "
            "engine, such as a single Redis server"
        )

    async def unwatch(self, turnstile: Turnstile) -> None:
        return

    async def close(self) -> None:
        self._closed = True
        await self._subscribers.close()
        await self._connections.close()

    def abandon(self) -> None:
        """Drop the connections that a forked child process inherited. The parent process can still use them."""
        self._connections.abandon()
        self._subscribers.abandon()
        self._start()
