"""Real runs: locks spread over several Redis servers, and loads that test the model's predictions."""

import contextlib
import itertools
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import holdfast
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import RedisCluster

from ..common import serving
from ..common.server_time import cpu_s, processes_of
from ..soak import sites
from .costs import BATCH, NAMES, join, metering
from .model import CONNECTIONS, RENEWED_EVERY_S

LOCKS = 4000


def busiest_on_ring(count: int, locks: int = LOCKS) -> float:
    """Spread locks over ``count`` servers with a hash ring, and return the busiest one's share of the time."""
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(serving(RedisServer)) for _ in range(count)]
        engines = {f"redis-{n}": stack.enter_context(holdfast.connect(one.url)) for n, one in enumerate(servers)}
        ring = holdfast.HashRing(list(engines))
        return _busiest(servers, lambda name: engines[ring.get_node(name)], locks)


def busiest_in_cluster(locks: int = LOCKS) -> float:
    """Return the busiest node's share of the processor time in a Redis Cluster of three."""
    with (
        tempfile.TemporaryDirectory() as folder,
        RedisCluster(Path(folder), replicas=False) as cluster,
        holdfast.connect(cluster.url) as client,
    ):
        return _busiest(cluster.servers, lambda name: client, locks)


def _busiest(servers: Sequence[RedisServer], client_of: Callable[[str], holdfast.Client], locks: int) -> float:
    before = [cpu_s(processes_of(server)) for server in servers]
    for name in itertools.islice(NAMES, locks):
        with client_of(name).lock(name):
            pass
    spent = [cpu_s(processes_of(server)) - start for server, start in zip(servers, before, strict=True)]
    return max(spent) / sum(spent)


def clients_until_refused() -> int:
    """Return how many clients PostgreSQL takes before it has no connection left for another."""
    with sites.serving("postgres") as site, contextlib.ExitStack() as stack:
        first = stack.enter_context(holdfast.connect(site.url))
        stack.enter_context(first.lock("taken"))
        for count in range(1, 2 * CONNECTIONS["postgres"]):
            try:
                stack.enter_context(join(site.url, "taken"))
            except holdfast.Unavailable as error:
                if "too many clients" not in str(error):  # a slow moment is no limit of the server
                    raise
                return count
    raise AssertionError("PostgreSQL has refused no client")


def core_for_held_locks(clients: int) -> float:
    """Return the share of a core that Redis spends on real clients, which hold `BATCH` locks each."""
    with sites.serving("redis") as site, metering("redis", site) as busy_s, contextlib.ExitStack() as stack:
        leases = []
        for _ in range(clients):
            client = stack.enter_context(holdfast.connect(site.url))
            leases += [client.lock(name).acquire() for name in itertools.islice(NAMES, BATCH)]
        before, started = busy_s(), time.monotonic()
        time.sleep(2 * RENEWED_EVERY_S)
        share = (busy_s() - before) / (time.monotonic() - started)
        assert all(lease.is_held for lease in leases)
    return share
