"""The connections of one event loop to the nodes of a store, one to each node, shared by all tasks."""

from __future__ import annotations  # noqa: TID253

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, override

from ..._transport.operations import run_async
from ..._util import forks
from ..._util.contexts import in_empty_context
from ..._util.shortages import NoThread
from ...engines.common.thread_pool import ThreadPool
from ...errors import HoldfastError, Misuse, Unavailable
from ..data.map import StoreMap
from ..data.requests import FetchNewMap, NodeRequest, NodeRequests, Operation, Round
from .round_progress import MOST_LATE_BYTES, NodeReplies, PackedRequests, RoundProgress
from .servers import CONNECT_S, NodeServers, run_id_of

if TYPE_CHECKING:
    from ..._transport.redis.nodes.async_connections import AsyncNodeConnection, AsyncNodeConnections


DELIVERY_ITERATIONS = 3
"""The event loop iterations that a reply takes from its socket to its future, to the callback, and to the task."""

FINISH_S = 1.0
"""How long closing waits for the calls in flight."""

ROUND_BYTES = 2048
"""About how much memory a round takes beside its requests. A request that is not answered yet keeps it alive."""


class AsyncRoundProgress(RoundProgress):
    """A round's progress that a task can wait for."""

    def __init__(self, round: Round, servers: NodeServers, until: float) -> None:
        super().__init__(round, servers.health, until)
        self._loop = asyncio.get_running_loop()
        self._event: asyncio.Future[None] | None = None
        # The connection of each node that has not replied yet, and the bytes that its requests take.
        self._unanswered: dict[str, tuple[AsyncNodeConnection[str], int]] = {}
        self._is_finished = False

    def sent_on(self, name: str, connection: AsyncNodeConnection[str], size: int) -> None:
        self.sent(name, size)
        self._unanswered[name] = connection, size + ROUND_BYTES

    @override
    def finish(self, silent_s: Callable[[str], float]) -> None:
        """End the round, and count the requests without a reply as late."""
        super().finish(silent_s)
        self._is_finished = True
        for connection, size in self._unanswered.values():
            connection.late_bytes += size

    def replied(self, name: str) -> None:
        """Note that a node has begun to reply, in time or late."""
        unanswered = self._unanswered.pop(name, None)
        if unanswered is not None and self._is_finished:
            connection, size = unanswered
            connection.late_bytes -= size

    @override
    def received(self, name: str, answer: Any) -> None:
        super().received(name, answer)
        self._wake()

    def _wake(self) -> None:
        if self._event is not None and not self._event.done():
            self._event.set_result(None)

    async def wait(self) -> None:
        """Wait until a node replies, the round times out, or a hedge is due."""
        self._event = self._loop.create_future()
        timer = self._loop.call_later(self.wait_s(), self._wake)
        try:
            await self._event
        finally:
            self._event = None
            timer.cancel()
        if self.pending and self.wait_s() == 0:
            await self._let_replies_in()

    async def _let_replies_in(self) -> None:
        """Let the loop deliver the replies that have arrived, so that no node is blamed for a busy loop."""
        # Most of the time stays for other nodes, in case this one hangs.
        until = self._began_at + (self._operation_until - self._began_at) / 3
        for _ in range(DELIVERY_ITERATIONS):
            if self._health.now() >= until or self._round.enough(self.answers):
                return
            await asyncio.sleep(0)


class AsyncStoreLink:
    """The connections of one event loop, each opened on first use. ``newer_map`` serves `FetchNewMap`."""

    def __init__(self, servers: NodeServers, newer_map: Callable[[int], Awaitable[StoreMap]]) -> None:
        self._servers = servers
        self._newer_map = newer_map
        self._start()

    def _start(self) -> None:
        self._redis: AsyncNodeConnections[str] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        # The application may have filled the loop's own executor.
        self._threads = ThreadPool(thread_name_prefix="holdfast-sqlite")
        self._closed = False
        self._is_cut = False  # whether `close` has stopped waiting for the calls in flight
        self._calls = 0
        self._calls_ended = asyncio.Event()  # set when the last call of a closed link ends

    async def run[T](self, operation: Operation[T], until: float) -> T:
        """Run an operation until the monotonic deadline ``until``, and return its result."""
        if self._closed:
            raise Misuse("this store is closed")
        self._calls += 1
        try:
            return await run_async(operation, partial(self._exchange, until))
        finally:
            self._calls -= 1
            if self._closed and not self._calls:
                self._calls_ended.set()

    async def _exchange(self, until: float, step: Round | FetchNewMap) -> Any:
        """Return the answers to a round, or the map for `FetchNewMap`."""
        if type(step) is FetchNewMap:
            return await self._newer_map(step.epoch)
        assert type(step) is Round
        progress = AsyncRoundProgress(step, self._servers, until)
        self._send(progress, step.requests)
        try:
            while not progress.is_over() or (progress.pending and progress.is_late() and self._prolong(progress)):
                requests = progress.hedge()
                if requests:
                    self._send(progress, requests)
                else:
                    await progress.wait()
        finally:
            progress.finish(self._silent_s)
        return progress.answers

    def _send(self, progress: AsyncRoundProgress, requests: NodeRequests) -> None:
        packed: PackedRequests | None = None
        for node, some in requests.items():
            if self._is_cut:  # nothing would close a new connection
                progress.sent(node)
                progress.received(node, Unavailable("this store is closed"))
                continue
            if node not in self._servers.targets:
                progress.sent(node)
                self._start_task(self._ask_file(progress, node, some))
                continue
            redis = self._redis or self._use_redis()
            if packed is None or packed.requests != some:
                packed = PackedRequests(self._servers.name, some)
            connection = redis.get(node)
            if connection is None:
                progress.connecting(node, some)
                self._start_task(self._connect_and_send(progress, redis, node, packed))
            elif connection.backlog_bytes() > MOST_LATE_BYTES:
                progress.skipped(node, some)
            else:
                self._send_to(progress, node, connection, packed)

    def _use_redis(self) -> AsyncNodeConnections[str]:
        with forks.importing():
            from ..._transport.redis.nodes.async_connections import AsyncNodeConnections

        self._redis = AsyncNodeConnections(self._servers)
        return self._redis

    def _start_task(self, work: Any) -> None:
        task: asyncio.Task[None] = in_empty_context(asyncio.create_task, work, name="holdfast-store")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _ask_file(self, progress: AsyncRoundProgress, node: str, requests: Sequence[NodeRequest]) -> None:
        try:
            answering = self._threads.submit(self._servers.answer, node, requests)
        except NoThread as error:
            progress.received(node, error)
        else:
            progress.received(node, await asyncio.wrap_future(answering))

    async def _connect_and_send(
        self,
        progress: AsyncRoundProgress,
        redis: AsyncNodeConnections[str],
        node: str,
        requests: PackedRequests,
    ) -> None:
        try:
            # A connection may have opened before this task's first step. A second would replace it and leave it open.
            error = None if redis.get(node) else await asyncio.shield(redis.connect(node, CONNECT_S))
        except asyncio.CancelledError:
            progress.received(
                node,
                Unavailable(
                    f"node {node}: the request was not sent, because the store was closed while this client was still "
                    "connecting"
                ),
            )
            raise
        connection = redis.get(node)
        if connection is None:
            reason = error or "the connection broke just after it was opened"
            progress.received(node, Unavailable(f"node {node}: {reason}"))
        elif node in progress.pending:
            self._send_to(progress, node, connection, requests)

    def _send_to(
        self,
        progress: AsyncRoundProgress,
        node: str,
        connection: AsyncNodeConnection[str],
        requests: PackedRequests,
    ) -> None:
        replies = NodeReplies(requests)
        progress.sent_on(node, connection, requests.size)
        for index, body in enumerate(requests.bodies):
            connection.send(body, partial(self._receive, progress, node, connection, replies, index))

    def _receive(
        self,
        progress: AsyncRoundProgress,
        node: str,
        connection: AsyncNodeConnection[str],
        replies: NodeReplies,
        index: int,
        reply: Any,
    ) -> None:
        progress.replied(node)
        if isinstance(reply, HoldfastError):
            progress.received(node, reply)
        elif node not in progress.pending:
            self._servers.health.mark_alive(node)
        elif replies.receive(index, reply):
            progress.received(node, replies.answer(node, run_id_of(connection.identity)))

    def _prolong(self, progress: AsyncRoundProgress) -> bool:
        """Handle a round's timeout, and return whether the round goes on."""
        for node in progress.pending:
            connection = self._redis.get(node) if self._redis is not None else None
            if connection is not None and connection.has_progressed():
                progress.progressed(node)
        if progress.is_late():
            self._close_dead(progress.patience_s())
            if requests := progress.overtime():
                self._send(progress, requests)
        return not progress.is_over()

    def _close_dead(self, left_s: float) -> None:
        for node in self._servers.targets:
            connection = self._redis.get(node) if self._redis is not None else None
            if connection is not None:
                connection.close_if_dead(left_s)

    def _silent_s(self, node: str) -> float:
        connection = self._redis.get(node) if self._redis is not None else None
        return 0.0 if connection is None else connection.silent_s()

    async def close(self) -> None:
        """Give the calls in flight `FINISH_S` to end, and close all connections. The remaining calls then fail."""
        self._closed = True
        try:
            if self._calls:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(FINISH_S):
                        await self._calls_ended.wait()
        finally:
            await self._cut()

    async def _cut(self) -> None:
        self._is_cut = True
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._redis is not None:
            await self._redis.close()
        self.close_files()

    async def disconnect(self) -> None:
        """Close the connections to Redis, without waiting for a server. A later request opens new ones."""
        redis = self._redis
        if redis is not None and not self._is_cut:
            self._redis = None
            redis.abort()
            await redis.close()

    def close_files(self) -> None:
        """Close the SQLite files, and end their threads. This needs no event loop."""
        self._threads.shutdown(wait=False)
        self._servers.close()

    def abandon(self) -> None:
        """Drop the connections that a forked child inherited, without disturbing the parent."""
        if self._redis is not None:
            self._redis.abandon()
        self._start()
