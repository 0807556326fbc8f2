"""The clients that read a key from one of several nodes."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Literal, NamedTuple

from redis.asyncio import Redis

from holdfast import HashRing, aio

from ...common import serving
from ...routing.http_servers import Haproxy
from .nodes import HOST, HTTP_OK, KEY_PREFIX, Node

CLIENTS = 3
"""Each client has to find out by itself which nodes fail, as the processes of a service do."""
TRY_S = 2.0
"""How long every contender waits for one node. It is the stores' default."""
KEYS = [f"{KEY_PREFIX}{number}" for number in range(1000)]
VALUE = b"value"

type Nodes = Mapping[str, Node]
type Read = Callable[[str], Awaitable[object]]
"""Reads a key. A true result means that the request succeeded."""


class Contender(NamedTuple):
    """A column of the table."""

    protocol: Literal["HTTP", "Redis"]
    name: str
    connect: Callable[[Nodes, AsyncExitStack], Awaitable[list[Read]]]
    load: Callable[[Nodes], Awaitable[None]] | None = None
    """Writes all keys before a trial."""
    nodes_per_read: int = 1
    takes_longer_list: bool = True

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
    return [lambda key: asyncio.wait_for(_http_get(nodes[ring.get_node(key)].port, key), TRY_S)]


async def _routers(nodes: Nodes, _: AsyncExitStack) -> list[Read]:
    async def read(router: aio.Router, key: str) -> bool:
        return await router.call(key, lambda name: asyncio.wait_for(_http_get(nodes[name].port, key), TRY_S))

    return [partial(read, aio.Router(HashRing(list(nodes)), repeatable=True)) for _ in range(CLIENTS)]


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


async def _proxied(kind: type[Haproxy], nodes: Nodes, stack: AsyncExitStack) -> list[Read]:
    addresses = [node.address for node in nodes.values()]
    # The start waits for an answer from the nodes, which need this event loop.
    proxy = await asyncio.to_thread(stack.enter_context, serving(lambda folder: kind(folder, addresses, TRY_S)))
    return [partial(_http_get, proxy.port)]


async def _get_or_refill(client: Redis | aio.ShardedStore, key: str) -> bool:
    """Read a key. After a miss, which counts as a failure, write it again as the user of a cache does."""
    if await client.get(key):
        return True
    await client.set(key, VALUE)
    return False


def _redis_client(node: Node) -> Redis:
    # These options avoid a handshake, which would make each new connection wait in the queue several times.
    return Redis(host=HOST, port=node.port, protocol=2, driver_info=None, max_connections=1000)


async def _load_redis_py(nodes: Nodes) -> None:
    ring = HashRing(list(nodes))
    for name, node in nodes.items():
        async with _redis_client(node) as client:
            await client.mset({key: VALUE for key in KEYS if ring.get_node(key) == name})


async def _redis_py(nodes: Nodes, stack: AsyncExitStack) -> list[Read]:
    ring = HashRing(list(nodes))
    clients = {name: await stack.enter_async_context(_redis_client(node)) for name, node in nodes.items()}
    return [lambda key: asyncio.wait_for(_get_or_refill(clients[ring.get_node(key)], key), TRY_S)]


def _urls(nodes: Nodes) -> dict[str, str]:
    return {name: f"redis://{node.address}" for name, node in nodes.items()}


def _store(name: str, make: Callable[..., aio.ShardedStore]) -> Contender:
    async def load(nodes: Nodes) -> None:
        # All contenders start at once, which can keep the processor too busy for the default timeouts.
        async with make(_urls(nodes), within_s=60, try_s=10, keep=False) as store:
            await store.set_many(dict.fromkeys(KEYS, VALUE))
            await asyncio.sleep(1)  # a write does not wait for its last replica

    async def connect(nodes: Nodes, stack: AsyncExitStack) -> list[Read]:
        stores = [await stack.enter_async_context(make(_urls(nodes), within_s=TRY_S)) for _ in range(CLIENTS)]
        return [partial(_get_or_refill, store) for store in stores]

    return Contender("Redis", name, connect, load)


CONTENDERS = {
    contender.title: contender
    for contender in (
        Contender("HTTP", "Router", _routers),
        Contender("HTTP", "bare ring", _bare_ring),
        Contender("HTTP", "HAProxy", partial(_proxied, _Haproxy)),
        Contender("HTTP", "HAProxy, timeouts", partial(_proxied, _HaproxyWithTimeouts)),
        _store("cache", aio.ShardedStore.cache),
        _store("strict store", aio.ShardedStore)._replace(nodes_per_read=2, takes_longer_list=False),
        Contender("Redis", "redis-py", _redis_py, _load_redis_py),
    )
}

BARE_RINGS = {"HTTP: Router": "HTTP: bare ring", "Redis: cache": "Redis: redis-py"}
"""The contenders that have an aim, each with the bare ring on the same kind of nodes."""
