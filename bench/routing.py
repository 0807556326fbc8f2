"""Measure `Router` beside pymemcache's HashClient and nginx: what it adds to a call, and what a failed server costs.

``python -m bench.routing`` takes about two minutes; ``--part cost`` a few seconds. Peers have their default handling of
failures, and all have the same timeout.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import holdfast
from holdfast import HashRing, Router, aio
from holdfast._runtime.threads import drive
from holdfast.lab.servers.memcached import MemcachedServer
from holdfast.lab.servers.server import NotInstalled, ServerProcess

from .common import machine, serving
from .http_servers import HttpServer, Nginx, get
from .placement_timing import brief, table

NODES = [f"node-{number}" for number in range(5)]
KEYS = [f"user:{number}" for number in range(1000)]
TIMEOUT_S, THREADS, PAUSE_S = 0.5, 8, 0.01

Ask = Callable[[str], str]
"""Makes a call for a key, and returns the node that answered."""


class Call(NamedTuple):
    began: float
    took_s: float
    node: str
    """Empty if the call failed."""


@contextlib.contextmanager
def load(ask: Ask) -> Generator[list[Call]]:
    """Have threads make calls while the block runs, and yield the list of those that have ended."""
    calls, stop, keys = list[Call](), threading.Event(), itertools.cycle(KEYS)

    def work() -> None:
        while not stop.wait(PAUSE_S):
            began, node = time.monotonic(), ""
            with contextlib.suppress(Exception):
                node = ask(next(keys))
            calls.append(Call(began, time.monotonic() - began, node))

    threads = [threading.Thread(target=work) for _ in range(THREADS)]
    for thread in threads:
        thread.start()
    try:
        yield calls
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@contextlib.contextmanager
def harmed(server: ServerProcess, fault: str) -> Generator[None]:
    """Keep a server ``killed`` or ``stopped`` while the block runs."""
    (server.kill if fault == "killed" else server.pause)()
    try:
        yield
    finally:
        (server.start if fault == "killed" else server.resume)()


def costs(rounds: int) -> list[list[str]]:
    """Return the processor time of one call whose ``send`` does nothing, as the median of interleaved rounds."""

    async def send(node: str) -> str:
        return node

    def refuse(node: str) -> str:
        if node == NODES[0]:
            raise ConnectionRefusedError
        return node

    async def awaited() -> None:
        for key in KEYS:
            await tasks.call(key, send)

    def each(call: Callable[..., object], *more: object) -> Callable[[], object]:
        return lambda: [call(key, *more) for key in KEYS]

    ring = HashRing(NODES)
    tasks = aio.Router(ring)
    with holdfast.connect("memory://") as hf:
        for node in NODES:
            hf.group("bench").join(node.encode())
        followed = hf.group("bench").ring()
        batches = {
            "HashRing.get_node": lambda: list(map(ring.get_node, KEYS)),
            "a group's ring, get_node": lambda: list(map(followed.get_node, KEYS)),
            "Router.call": each(Router(followed).call, str),
            "aio.Router.call": lambda: drive(awaited()),
            "Router.call, one node avoided": each(Router(ring).call, refuse),
            "Router.call, max_load": each(Router(ring, max_load=1.25).call, str),
            "Router.call, hedge_s": each(Router(ring, hedge_s=1).call, str),
        }
        with contextlib.suppress(ImportError):
            batches["HashClient.get"] = each(_hash_client_without_io().get)
        times: dict[str, list[float]] = {name: [] for name in batches}
        for _ in range(rounds):
            for name, batch in batches.items():
                began = time.process_time()
                batch()
                times[name].append((time.process_time() - began) / len(KEYS) * 1e6)
    return [[name, brief(statistics.median(took))] for name, took in times.items()]


def _hash_client_without_io() -> Any:
    from pymemcache import Client, HashClient

    silent = type("Silent", (Client,), {"get": lambda *_, **__: None})
    return type("Routing", (HashClient,), {"client_class": silent})([(node, 11211) for node in NODES])


def _memcached(servers: Sequence[Any], stack: contextlib.ExitStack, *, is_routed: bool) -> Ask:
    from pymemcache import HashClient, PooledClient
    from pymemcache.exceptions import MemcacheUnexpectedCloseError

    options: dict[str, Any] = {"timeout": TIMEOUT_S, "connect_timeout": TIMEOUT_S}
    if is_routed:
        clients = {f"127.0.0.1:{server.port}": PooledClient(server.address, **options) for server in servers}
        for client in clients.values():
            stack.callback(client.close)
        router = Router(HashRing(list(clients)), retry_on=(OSError, MemcacheUnexpectedCloseError))
        return lambda key: router.call(key, lambda node: node if clients[node].set(key, b"", noreply=False) else "")
    hashed = HashClient([server.address for server in servers], use_pooling=True, **options)
    stack.callback(lambda: [client.close() for client in hashed.clients.values()])  # its own close() can raise
    return lambda key: str(hashed.hasher.get_node(key)) if hashed.set(key, b"", noreply=False) else ""


def _routed(servers: Sequence[Any], _: object, **options: Any) -> Ask:
    router = Router(HashRing([server.node for server in servers]), **options)
    return lambda key: router.call(key, lambda node: get(node, key, TIMEOUT_S))


def _proxied(servers: Sequence[Any], stack: contextlib.ExitStack) -> Ask:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    nginx = stack.enter_context(Nginx(folder, [server.node for server in servers], TIMEOUT_S))
    return lambda key: get(nginx.node, key, 10 * TIMEOUT_S)


CONTENDERS: dict[str, tuple[type[ServerProcess], Callable[[Sequence[Any], contextlib.ExitStack], Ask]]] = {
    "Router, HTTP": (HttpServer, _routed),
    "Router with `hedge_s=0.05`, HTTP": (HttpServer, partial(_routed, hedge_s=0.05)),
    "nginx, HTTP": (HttpServer, _proxied),
    "Router, memcached": (MemcachedServer, partial(_memcached, is_routed=True)),
    "HashClient, memcached": (MemcachedServer, partial(_memcached, is_routed=False)),
}


def failure(name: str, fault: str, away_s: float) -> list[object]:
    """Harm one of five servers under load, and wait up to four times as long for its first answer afterwards."""
    kind, connect = CONTENDERS[name]
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(serving(kind)) for _ in NODES]
        with load(connect(servers, stack)) as calls:
            time.sleep(0.5)
            with harmed(servers[0], fault):
                time.sleep(away_s)
            well_at, node, back = time.monotonic(), f"127.0.0.1:{servers[0].port}", None
            while back is None and time.monotonic() < well_at + 4 * away_s:
                time.sleep(0.1)
                back = next(
                    (call.began - well_at for call in calls if call.node == node and call.began > well_at), None
                )
    failed, slow = sum(not call.node for call in calls), sum(call.took_s >= TIMEOUT_S for call in calls)
    longest = f"{max(call.took_s for call in calls):.2f}"
    return [name, fault, len(calls), failed, slow, longest, f"over {4 * away_s:g}" if back is None else f"{back:.1f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", choices=("cost", "failures"))
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--away-s", type=float, default=3.0)
    given = parser.parse_args()
    print(machine(), end="\n\n")
    if given.part != "failures":
        print(table(["call", "µs of processor time"], costs(given.rounds)))
    if given.part != "cost":
        rows, missing = list[list[object]](), dict[str, Exception]()
        for name, fault in itertools.product(CONTENDERS, ("killed", "stopped")):
            try:
                rows.append(failure(name, fault, given.away_s))
            except (NotInstalled, ImportError) as error:
                missing[name] = error
        head = ["", "server", "calls", "failed", "waited a timeout", "longest, s", "taken back after, s"]
        print(table(head, rows, words=2))
        for name, why in missing.items():
            print(f"Left out: {name} ({why})")


if __name__ == "__main__":
    main()
