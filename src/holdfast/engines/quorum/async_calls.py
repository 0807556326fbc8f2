"""How concurrent tasks run operations on the nodes of a quorum, over one connection to each node.

Time, waiting and connections are parameters. `async_links` passes those of asyncio, and the simulator its own.
"""

from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from functools import partial
from typing import Any, Protocol

from ..._transport.operations import run_async
from ..._transport.redis.nodes.async_connections import AsyncNodeConnection
from ...contract import Request
from ...errors import HoldfastError, Misuse, OutcomeUnknown
from .nodes import STILL_RUNNING, QuorumNodes, QuorumOperation, RoundReplies
from .rounds import Operation, QuorumRound


class Wakeup(Protocol):
    """What one task waits for, once."""

    def wake(self) -> None: ...

    async def wait(self, until: float) -> None:
        """Return once `wake` has been called, or at the time ``until``."""


class Tasks(Protocol):
    """The clock and the scheduler of the tasks."""

    def now(self) -> float: ...

    def wakeup(self) -> Wakeup: ...

    def gather[T](self, coroutines: Sequence[Coroutine[Any, Any, T]]) -> Awaitable[list[T]]:
        """Run the coroutines at the same time, and return their results."""
        ...


class Connections(Protocol):
    """The connections to the nodes. `AsyncNodeConnections` says what the methods do."""

    @property
    def connecting(self) -> Collection[int]: ...

    def get(self, node: int) -> AsyncNodeConnection[int] | None: ...

    def connect(self, node: int, timeout_s: float) -> object: ...

    async def wait_connected(self, timeout_s: float) -> None: ...

    def raise_refusal(self) -> None: ...


class AsyncQuorumCalls:
    """The part of a link that runs requests."""

    def __init__(self, nodes: QuorumNodes, connections: Connections, tasks: Tasks) -> None:
        self.closed = False
        self._nodes = nodes
        self._connections = connections
        self._tasks = tasks
        self._claims: dict[str, list[Wakeup]] = {}  # the claims with a running operation, and the tasks that are next

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        return await self._call(request, self._tasks.now() + timeout_s)

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        until = self._tasks.now() + timeout_s
        return await self._tasks.gather([self._attempt(request, until) for request in requests])

    async def _attempt[T](self, request: Request[T], until: float) -> T | Exception:
        try:
            return await self._call(request, until)
        except HoldfastError as error:
            return error

    async def _call[T](self, request: Request[T], until: float) -> T:
        body: QuorumOperation = request.body  # type: ignore[assignment]
        start, claim_id = body
        if not claim_id:
            return request.parse(await self._run(start, until))
        while claim_id in self._claims:
            if self._tasks.now() >= until:
                raise OutcomeUnknown(STILL_RUNNING)
            wakeup = self._tasks.wakeup()
            self._claims[claim_id].append(wakeup)
            await wakeup.wait(until)
        self._claims[claim_id] = []
        try:
            return request.parse(await self._run(start, until))
        finally:
            for wakeup in self._claims.pop(claim_id):
                wakeup.wake()

    async def _run[T](self, start: Callable[[QuorumNodes], Operation[T]], until: float) -> T:
        await self._connect(until)
        operation = self._nodes.with_readmission(start, lambda: self._tasks.now() >= until)
        try:
            outcome = await run_async(operation, lambda round: self._exchange(round, until))
        except HoldfastError:
            self._close_dead(until)
            raise
        self._close_dead(until)  # a batch of renewals may have succeeded only in part
        self._nodes.has_served = True
        return outcome

    def _close_dead(self, until: float) -> None:
        """Close the silent connections if an operation has run out of time, and has sent what undoes its requests."""
        if self._tasks.now() >= until:
            for node in range(self._nodes.size):
                if (connection := self._connections.get(node)) is not None:
                    connection.close_if_dead(left_s=0.0)

    async def _connect(self, until: float) -> None:
        """Connect to the nodes that are not connected. Wait for a majority, and briefly for the others."""
        if self.closed:
            raise Misuse("this client is closed")
        nodes, connections = self._nodes, self._connections
        missing = [node for node in range(nodes.size) if connections.get(node) is None]
        if not missing:
            return
        started = self._tasks.now()
        nodes.start_connecting(missing, connections.connect, until - started)
        while connections.connecting:
            connected = sum(connections.get(node) is not None for node in range(nodes.size))
            left_s = nodes.connect_until(connected, connections.connecting, started, until) - self._tasks.now()
            if left_s <= 0:
                break
            await connections.wait_connected(left_s)
            connections.raise_refusal()
        connections.raise_refusal()

    async def _exchange(self, round: QuorumRound, until: float) -> list[Any]:
        """Send the requests of a round. Return each node's reply, or None if it has not come in time."""
        tasks = self._tasks
        received = RoundReplies(self._nodes, round, tasks.now, until)
        wakeup = tasks.wakeup()  # replaced before each wait; `receive` wakes the latest
        is_over = False

        def receive(node: int, reply: Any) -> None:
            if is_over:
                self._nodes.late_reply(reply)
                return
            before = received.until
            received.add(node, reply)
            if received.is_enough or received.until < before:
                wakeup.wake()

        def is_awaited() -> bool:
            return not is_over

        for node, body in round.bodies.items():
            if (connection := self._connections.get(node)) is None:
                received.add(node, self._nodes.all[node].error)
            else:
                connection.send(body, partial(receive, node), is_awaited)
        try:
            while not received.is_enough and tasks.now() < received.until:
                wakeup = tasks.wakeup()
                await wakeup.wait(received.until)
        finally:
            is_over = True
        return received.replies
