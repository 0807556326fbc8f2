"""The link to a Redis or Valkey cluster for an event loop. cluster.py explains the design."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Sequence
from dataclasses import replace
from typing import Any, TypeVar

from ..._transport.operations import run_async
from ..._transport.redis.connections import SharedRedisConnection, open_connection
from ...contract import LISTEN_S, Deliver, Request
from ...errors import HoldfastError, Misuse, Unavailable
from ...model import Signal, Turnstile
from .async_links import AsyncRedisLink
from .async_signals import AsyncRedisSubscriber
from .cluster import NodeWitness
from .deployments import Address, ClusterAddresses
from .marker import Markers
from .signals import Deduplicator
from .slots import NodeBatch, SlotMap, load_slots, route, slot_of_channel

T = TypeVar("T")


class AsyncClusterLink(AsyncRedisLink):
    """The connections of one client to a Redis cluster, shared by all tasks of an event loop."""

    def __init__(
        self, cluster: ClusterAddresses, channel_of: Callable[[Turnstile], bytes], markers: Markers, confirms: bool
    ) -> None:
        self._cluster = cluster
        self._markers, self._confirms = markers, confirms
        super().__init__(replace(cluster.node, where=cluster.where), channel_of)

    def _start(self) -> None:
        super()._start()
        self._slots = SlotMap(self._cluster, self._markers.continuity)
        # By node, the subscriber to this client's inbox.
        self._node_subscribers: dict[Address, AsyncRedisSubscriber] = {}
        # By channel, the subscriber to a turnstile's changes.
        self._watchers: dict[bytes, AsyncRedisSubscriber] = {}

    async def call(self, request: Request[T], timeout_s: float) -> T:
        body = request.body
        if callable(body):
            return request.parse(await self._run(body(), timeout_s))
        (reply,) = await self.exchange((body,), timeout_s)
        return self._result(request, reply)

    async def exchange(self, bodies: Sequence[Any], timeout_s: float) -> list[Any]:
        return await self._run_on_nodes(route(self._slots, bodies), timeout_s)

    async def _run_on_nodes(self, operation: Generator[list[NodeBatch], list[list[Any]], T], timeout_s: float) -> T:
        loop = asyncio.get_running_loop()
        until = loop.time() + timeout_s

        async def send_all(batches: list[NodeBatch]) -> list[list[Any]]:
            left_s = max(0.001, until - loop.time())
            if len(batches) == 1:
                return [await self._send(batches[0], left_s)]
            return await asyncio.gather(*(self._send(batch, left_s) for batch in batches))

        return await run_async(operation, send_all)

    async def _send(self, batch: NodeBatch, timeout_s: float) -> list[Any]:
        node = self._node(batch.node)
        if batch.reconnects:
            node._leave_server()
        return await node.exchange(batch.bodies, timeout_s * batch.share)

    def _node(self, address: Address) -> AsyncRedisLink:
        if self._closed:
            raise Misuse("this client is closed")
        node = self._nodes.get(address)
        if node is None:
            server = self._cluster.node.at(*address)
            witness = NodeWitness(self._markers, self._slots, address, self._confirms)
            node = self._nodes.setdefault(address, AsyncRedisLink(server, self._channel_of, witness, self._peer))
        if self._subscriber is not None and address not in self._node_subscribers:
            self._subscribe_at(address)
        return node

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        return await super().listen(Deduplicator(deliver), resync, timeout_s)

    def _subscribe_at(self, address: Address) -> None:
        """Subscribe to the inbox at this node too, because the cluster forwards messages slowly."""
        server = self._cluster.node.at(*address)

        async def connect(timeout_s: float) -> SharedRedisConnection:
            if not self._slots.stale and address not in self._slots.primaries and subscriber.task is not None:
                self._node_subscribers.pop(address, None)
                subscriber.task.cancel()
            return await open_connection(server, timeout_s)

        def deliver(signal: Signal) -> None:
            if self._subscriber is not None:
                self._subscriber.deliver(signal)

        subscriber = self._node_subscribers[address] = AsyncRedisSubscriber(
            connect, server.where, self._inbox_channels(), deliver, resync=lambda: None
        )
        subscriber.task = asyncio.create_task(subscriber.run(), name="holdfast-redis-signals")

    async def _open_connection(self, timeout_s: float) -> SharedRedisConnection:
        """Connect to any reachable node, for signals."""
        loop = asyncio.get_running_loop()
        until = loop.time() + timeout_s
        if self._slots.stale:
            await self._run_on_nodes(load_slots(self._slots), timeout_s / 2)
        error: HoldfastError | None = None
        for node in self._slots.known_nodes():
            try:
                return await open_connection(self._cluster.node.at(*node), max(0.001, (until - loop.time()) / 2))
            except Unavailable as unavailable:
                error = unavailable
                self._slots.stale = True
        raise Unavailable(f"no node of {self._cluster.where} can be reached") from error

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        if self._subscriber is None:
            raise Misuse("watch() needs listen() first, because this client is not subscribed to notifications yet")
        channel = self._channel_of(turnstile)

        async def connect(timeout_s: float) -> SharedRedisConnection:
            await self._run_on_nodes(load_slots(self._slots), timeout_s / 2)
            owner = self._slots.owner(slot_of_channel(channel))
            return await open_connection(self._cluster.node.at(*owner), timeout_s / 2)

        async with self._subscriber_lock:
            if channel in self._watchers:
                return
            channels = {channel: turnstile.address}
            watcher = AsyncRedisSubscriber(
                connect, self._cluster.where, channels, self._subscriber.deliver, self._resync, sharded=True
            )
            await watcher.connect(timeout_s)
            self._watchers[channel] = watcher
        watcher.task = asyncio.create_task(watcher.run(), name="holdfast-redis-watch")

    def _resync(self) -> None:
        if self._subscriber is not None:
            self._subscriber.resync()

    async def unwatch(self, turnstile: Turnstile) -> None:
        watcher = self._watchers.pop(self._channel_of(turnstile), None)
        if watcher is not None:
            await watcher.close()

    async def close(self) -> None:
        await super().close()
        for subscriber in [*self._watchers.values(), *self._node_subscribers.values()]:
            await subscriber.close()

    def abandon(self) -> None:
        for subscriber in [*self._watchers.values(), *self._node_subscribers.values()]:
            if subscriber.connection is not None and not subscriber.connection.closed:
                subscriber.connection.abandon()
        super().abandon()
