"""Measure `Router` beside HAProxy, nginx and pymemcache's HashClient: what it adds to a call, and what faults cost.

``python -m bench.routing`` takes about fifteen minutes; ``--part cost`` a few seconds.
"""

import argparse
import contextlib
import itertools
import math
import statistics
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import holdfast
from holdfast import HashRing, RouteOutcome, Router, aio
from holdfast._runtime.threads import drive
from holdfast.lab.servers.memcached import MemcachedServer
from holdfast.lab.servers.server import NotInstalled, ServerProcess

from ..common import machine, serving
from ..common.tables import brief, table
from .http_servers import Haproxy, HttpServer, Nginx, Proxy, Reply, ask

NODES = [f"node-{number}" for number in range(5)]
KEYS = [f"user:{number}" for number in range(1000)]
TIMEOUT_S, CALLS_PER_S, THREADS = 0.5, 200, 100
BACK_S = 8.0
"""How long a run waits for the first answer of a server that is well again."""

type Ask = Callable[[str, "Call"], str]
"""Makes a call for a key, and returns the node that answered."""


class Call(NamedTuple):
    id: str
    is_post: bool
    due_at: float
    took_s: float = 0.0
    """From when it was due, so that a client that falls behind does not hide a delay."""
    node: str = ""
    """Empty if the call failed."""


@contextlib.contextmanager
def load(send: Ask) -> Generator[list[Call]]:
    """Begin calls at a steady rate while the block runs, a fifth of them POSTs. Yield the list of those that ended."""
    calls, stop, random = list[Call](), threading.Event(), Random(0)

    def make(key: str, call: Call) -> None:
        node = ""
        with contextlib.suppress(Exception):
            node = send(key, call)
        calls.append(call._replace(took_s=time.monotonic() - call.due_at, node=node))

    def pace() -> None:
        began = time.monotonic()
        for number in itertools.count():
            due_at = began + number / CALLS_PER_S
            if stop.wait(max(0.0, due_at - time.monotonic())):
                return
            pool.submit(make, random.choice(KEYS), Call(str(number), random.random() < 0.2, due_at))

    with ThreadPoolExecutor(THREADS) as pool:
        pacer = pool.submit(pace)
        try:
            yield calls
        finally:
            stop.set()
            pacer.result()


@contextlib.contextmanager
def harmed(server: Any, fault: str) -> Generator[None]:
    """Keep a server ``dead``, ``hung``, ``slow`` or ``overloaded`` while the block runs."""
    if fault in ("slow", "overloaded"):
        begin, heal = partial(server.behave, fault), partial(server.behave, "well")
    else:
        begin, heal = (server.kill, server.start) if fault == "dead" else (server.pause, server.resume)
    begin()
    try:
        yield
    finally:
        heal()


def harm(servers: Sequence[Any], fault: str, away_s: float) -> None:
    """Play one of the `FAULTS`. The first server is the last to be well again."""
    if fault in ("flapping", "rolling restart"):
        for number, server in enumerate(servers[:1] * 5 if fault == "flapping" else servers[::-1]):
            time.sleep(away_s / 10 * bool(number))
            with harmed(server, "dead"):
                time.sleep(away_s / 10)
        return
    with contextlib.ExitStack() as stack:
        for server in servers[:4] if fault == "4 of 5 dead" else servers[:1]:
            stack.enter_context(harmed(server, fault.removeprefix("4 of 5 ")))
        time.sleep(away_s)


FAULTS = ("dead", "hung", "slow", "overloaded", "flapping", "4 of 5 dead", "rolling restart")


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
    tasks = aio.Router(ring, repeatable=True)
    with holdfast.connect("memory://") as hf:
        for node in NODES:
            hf.group("bench").join(node.encode())
        followed = hf.group("bench").ring()
        batches = {
            "HashRing.get_node": lambda: list(map(ring.get_node, KEYS)),
            "a group's ring, get_node": lambda: list(map(followed.get_node, KEYS)),
            "Router.call": each(Router(followed, repeatable=True).call, str),
            "aio.Router.call": lambda: drive(awaited()),
            "Router.call, one node avoided": each(Router(ring, repeatable=True).call, refuse),
            "Router.call, max_load": each(Router(ring, repeatable=True, max_load=1.25).call, str),
            "Router.call, hedge_s": each(Router(ring, repeatable=True, hedge_s=1).call, str),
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

    options: dict[str, Any] = {"timeout": TIMEOUT_S, "connect_timeout": TIMEOUT_S}
    if is_routed:
        clients = {f"127.0.0.1:{server.port}": PooledClient(server.address, **options) for server in servers}
        for client in clients.values():
            stack.callback(client.close)
        router = Router(HashRing(list(clients)), repeatable=True)
        return lambda key, _: router.call(key, lambda node: node if clients[node].set(key, b"", noreply=False) else "")
    hashed = HashClient([server.address for server in servers], use_pooling=True, **options)
    stack.callback(lambda: [client.close() for client in hashed.clients.values()])  # its own close() can raise
    return lambda key, _: str(hashed.hasher.get_node(key)) if hashed.set(key, b"", noreply=False) else ""


def _request(node: str, key: str, call: Call, timeout_s: float) -> Reply:
    return ask(node, "POST" if call.is_post else "GET", key, timeout_s, call.id)


def _node_of(reply: Reply) -> str:
    return reply.node if reply.status == 200 else ""


def _judge(found: object) -> RouteOutcome | None:
    return RouteOutcome("failing", "if_repeatable") if isinstance(found, Reply) and found.status == 503 else None


def _routed(servers: Sequence[Any], _: object, **options: Any) -> Ask:
    ring = HashRing([server.node for server in servers])
    router = Router(ring, judge=_judge, unsent_on=ConnectionRefusedError, **options)
    return lambda key, call: _node_of(
        router.call(key, lambda node: _request(node, key, call, TIMEOUT_S), repeatable=not call.is_post)
    )


def _proxied(kind: type[Proxy], servers: Sequence[Any], stack: contextlib.ExitStack) -> Ask:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    proxy = stack.enter_context(kind(folder, [server.node for server in servers], TIMEOUT_S))
    return lambda key, call: _node_of(_request(proxy.node, key, call, 10 * TIMEOUT_S))


CONTENDERS: dict[str, tuple[type[ServerProcess], Callable[[Sequence[Any], contextlib.ExitStack], Ask]]] = {
    "Router": (HttpServer, _routed),
    "Router, hedged": (HttpServer, partial(_routed, hedge_s=0.05)),
    "HAProxy": (HttpServer, partial(_proxied, Haproxy)),
    "nginx": (HttpServer, partial(_proxied, Nginx)),
    "Router, memcached": (MemcachedServer, partial(_memcached, is_routed=True)),
    "HashClient, memcached": (MemcachedServer, partial(_memcached, is_routed=False)),
}


class Cost(NamedTuple):
    """What a fault has cost. The counts are of repeatable calls, and of POSTs."""

    failed: int
    failed_posts: int
    twice: int
    twice_posts: int
    p99_s: float
    back_s: float


def cost_of(name: str, fault: str, away_s: float) -> Cost:
    """Harm five servers under load, and wait for the first answer of the last one to be well."""
    kind, connect = CONTENDERS[name]
    with contextlib.ExitStack() as stack:
        servers: list[Any] = [stack.enter_context(serving(kind)) for _ in NODES]
        with load(connect(servers, stack)) as calls:
            time.sleep(1)
            harmed_at = time.monotonic()
            harm(servers, fault, away_s)
            well_at, node, back_s = time.monotonic(), f"127.0.0.1:{servers[0].port}", math.inf
            while time.monotonic() < well_at + (BACK_S if back_s == math.inf else 1):
                time.sleep(0.1)
                delays = [call.due_at - well_at for call in calls if call.node == node and call.due_at > well_at]
                back_s = min(delays, default=math.inf)
        received = Counter(id for server in servers if kind is HttpServer for id in server.received())
    failed = Counter(call.is_post and kind is HttpServer for call in calls if not call.node)
    twice = Counter(call.is_post for call in calls if received[call.id] > 1)
    times = [call.took_s for call in calls if harmed_at <= call.due_at < well_at]
    return Cost(failed[False], failed[True], twice[False], twice[True], statistics.quantiles(times, n=100)[-1], back_s)


def failures(rounds: int, away_s: float) -> list[list[object]]:
    """Return a row for each fault and contender, with the medians of interleaved rounds."""
    found: dict[tuple[str, str], list[Cost]] = {}
    missing: set[str] = set()
    for _, fault, name in itertools.product(range(rounds), FAULTS, CONTENDERS):
        if name not in missing and (CONTENDERS[name][0] is HttpServer or fault in ("dead", "hung")):
            try:
                cost = cost_of(name, fault, away_s)
            except (NotInstalled, ImportError) as error:
                missing.add(name)
                print(f"Left out: {name} ({error})")
            else:
                found.setdefault((fault, name), []).append(cost)
    rows: list[list[object]] = []
    for row, runs in found.items():
        cost = Cost._make(map(statistics.median_high, zip(*runs, strict=True)))
        most_twice = max(run.twice_posts for run in runs)  # a median could hide one
        back = f"over {BACK_S:g}" if cost.back_s == math.inf else f"{cost.back_s:.1f}"
        counts = f"{cost.failed}, {cost.failed_posts}", f"{cost.twice}, {most_twice}"
        rows.append([*row, *counts, round(cost.p99_s * 1000), back])
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", choices=("cost", "failures"))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--away-s", type=float, default=4.0)
    given = parser.parse_args()
    print(machine(), end="\n\n")
    if given.part != "failures":
        print(table(["call", "µs of processor time"], costs(3 * given.rounds)))
    if given.part != "cost":
        head = ["fault", "", "failed: GET, POST", "sent twice: GET, POST", "p99, ms", "taken back after, s"]
        print(table(head, failures(given.rounds, given.away_s), words=2))


if __name__ == "__main__":
    main()
