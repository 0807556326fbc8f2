"""The clients that read a key from one of several nodes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Literal, NamedTuple

from holdfast import HashRing, aio

from ...common import serving
from ...routing.http_servers import Haproxy
from .nodes import HOST, HTTP_OK, KEY_PREFIX, Node

CLIENTS = 3
"""Each client has to find out by itself which nodes fail, as the processes of a service do."""
DEADLINE_S = 2.0
TRY_S = 1.0
KEYS = [f"{KEY_PREFIX}{number}" for number in range(1000)]
VALUE = b"value"

Nodes = Mapping[str, Node]
Read = Callable[[str], Awaitable[object]]
"""Reads a key. A true result means that the request succeeded."""


class Contender(NamedTuple):
    """A column of the table."""

    protocol: Literal["HTTP", "Redis"]
    name: str
    connect: Callable[[Nodes, AsyncExitStack], Awaitable[list[Read]]]
    nodes_per_read: int = 1

    @property
    def title(self) -> str:
        return f"{self.protocol}: {self.name}"


async def _http_get(port: int, key: str) -> bool:
    reader, writer = await asyncio.open_connection(HOST, port)
    with contextlib.closing(writer):
        writer.write(f"GET /{key} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n".encode())
        status = await reader.readline()
    if not status:
        raise ConnectionResetError("the server closed the connection without a reply")
    return status == HTTP_OK


async def _bare_ring(nodes: Nodes, _: AsyncExitStack) -> list[Read]:
    ring = HashRing(list(nodes))
    return [lambda key: _http_get(nodes[ring.get_node(key)].port, key)]


async def _routers(nodes: Nodes, _: AsyncExitStack) -> list[Read]:
    async def read(router: aio.Router, key: str) -> bool:
        return await router.call(key, lambda name: asyncio.wait_for(_http_get(nodes[name].port, key), TRY_S))

    return [partial(read, aio.Router(HashRing(list(nodes)))) for _ in range(CLIENTS)]


class _Haproxy(Haproxy):
    """An HAProxy that fails over only if a connection fails."""

    failover: tuple[str, ...] = ("retry-on conn-failure empty-response",)

    def argv(self) -> list[str]:
        command = super().argv()
        lines = [
            "global",
            "maxconn 1000",
            "listen web",
            f"bind {self.node}",
            "mode http",
            "timeout client 10s",
            *(f"timeout {kind} {self._timeout_ms}ms" for kind in ("connect", "server", "check")),
            "balance uri",
            "hash-type consistent",
            "retries 2",
            "option redispatch 1",
            "option abortonclose",
            *self.failover,
            # The default weight gives a server too few points on the ring for an even load.
            "default-server weight 100 check inter 500ms fall 3 rise 1",
            *(f"server s{number} {node}" for number, node in enumerate(self._nodes)),
        ]
        (self.folder / "haproxy.cfg").write_text("".join(f"{line}\n" for line in lines))
        return command


class _HaproxyWithTimeouts(_Haproxy):
    """An HAProxy that also retries after a timeout and avoids slow nodes."""

    failover = ("retry-on conn-failure empty-response response-timeout", "option httpchk GET /")


async def _proxied(kind: type[Haproxy], timeout_s: float, nodes: Nodes, stack: AsyncExitStack) -> list[Read]:
    addresses = [node.address for node in nodes.values()]
    # The start waits for an answer from the nodes, which need this event loop.
    proxy = await asyncio.to_thread(stack.enter_context, serving(lambda folder: kind(folder, addresses, timeout_s)))
    return [partial(_http_get, proxy.port)]


async def _redis_py(nodes: Nodes, stack: AsyncExitStack) -> list[Read]:
    from redis.asyncio import Redis

    ring = HashRing(list(nodes))
    clients = {}
    for name, node in nodes.items():
        # These options avoid a handshake, which would make each new connection wait in the queue several times.
        client = Redis(host=HOST, port=node.port, protocol=2, driver_info=None, max_connections=1000)
        clients[name] = await stack.enter_async_context(client)
        await client.mset({key: VALUE for key in KEYS if ring.get_node(key) == name})
    return [lambda key: clients[ring.get_node(key)].get(key)]


async def _stores(make: Callable[..., aio.ShardedStore], nodes: Nodes, stack: AsyncExitStack) -> list[Read]:
    urls = {name: f"redis://{node.address}" for name, node in nodes.items()}
    # All contenders start at once, which can keep the processor too busy for the default timeouts.
    loader = await stack.enter_async_context(make(urls, within_s=60, try_s=10, keep=False))
    await loader.set_many(dict.fromkeys(KEYS, VALUE))
    stores = [await stack.enter_async_context(make(urls)) for _ in range(CLIENTS)]
    return [store.get for store in stores]


CONTENDERS = (
    Contender("HTTP", "Router", _routers),
    Contender("HTTP", "bare ring", _bare_ring),
    Contender("HTTP", "HAProxy", partial(_proxied, _Haproxy, DEADLINE_S)),
    Contender("HTTP", "HAProxy, timeouts", partial(_proxied, _HaproxyWithTimeouts, TRY_S)),
    Contender("Redis", "cache", partial(_stores, aio.ShardedStore.cache)),
    Contender("Redis", "strict store", partial(_stores, aio.ShardedStore), nodes_per_read=2),
    Contender("Redis", "redis-py", _redis_py),
)
