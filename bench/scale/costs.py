"""Measure what an acquisition, a renewal, a held lock and a client cost an engine's server.

Requests come one at a time, so the server wakes up for each. It does more with a second of a core when it is busy.
Not counted: waiting for a disk, replication, and the later deletion of unused rows and documents.
"""

import contextlib
import itertools
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import holdfast
from holdfast.contract import continuity_of, glance_at
from holdfast.engines import resolve
from holdfast.lab.servers.kubernetes import KubernetesServer
from holdfast.model import UNBOUNDED, Claim, ClaimView, State, Turnstile

from ..common.server_time import cpu_s, processes_of
from ..soak.site import Site
from ..soak.sites import serving

WRITES_PER_S = {"dynamodb": 8 * 1000, "s3": 3500}
"""AWS's quotas, for the stores that have only a stand-in here: holdfast's 8 partition keys, and one prefix of S3.

The quotas for reads are higher, and holdfast reads no more often than it writes.
"""
BATCH = 100
"""How many locks a client holds, and renews together, where held locks are counted."""
FLEET_ENGINES = ("redis", "postgres", "etcd", "zookeeper")
MEMBERS = 300
"""The size of the group whose listing is measured on the `FLEET_ENGINES`."""
GROUP = Turnstile("group", "web", UNBOUNDED, announces=True)
CLIENTS, ROUNDS, ROUND_S = 8, 5, 0.2
TTL_S = TIMEOUT_S = 30.0

type Meter = Callable[[], float]
"""Returns the seconds that a server has been busy: those of one core, or those of its quota."""

NAMES = map("order:{}".format, itertools.count(1_000_000))


class Costs(NamedTuple):
    """What one engine's server spends. Times are seconds by its `Meter`."""

    acquisition_s: float
    """To acquire and release a lock with a new name."""
    renewal_s: float
    """To renew a client's only lock."""
    batched_renewal_s: float
    """To renew one of a client's `BATCH` locks."""
    lock_bytes: float
    """The data of a held lock, without the server's caches."""
    client_bytes: float
    """The growth of the server's private memory with a client. It is rough if the server collects garbage."""
    connections: float
    """Of a client that holds a lock, and has waited for one."""
    listed_member_s: float | None = None
    """To list one of a group's `MEMBERS`, where that is measured."""


def measure(name: str, rounds: int = ROUNDS, round_s: float = ROUND_S) -> Costs:
    """Start the engine ``name``, such as "redis", and measure its costs."""
    with serving(name) as site, metering(name, site) as busy_s:
        costs = costs_of(site, busy_s, rounds, round_s)
        if name not in FLEET_ENGINES:
            return costs
        with contextlib.closing(Holder(site.url)) as holder:
            holder.join(MEMBERS)
            found = [_round(holder.list_members, busy_s, round_s) for _ in range(1 + rounds)]
        return costs._replace(listed_member_s=statistics.median(found[1:]) / MEMBERS)


def costs_of(site: Site, busy_s: Meter, rounds: int = ROUNDS, round_s: float = ROUND_S) -> Costs:
    """Measure the costs of a running engine."""

    def cost_s(step: Callable[[], object]) -> float:
        found = [_round(step, busy_s, round_s) for _ in range(1 + rounds)]
        return statistics.median(found[1:])

    # The quorum stores each lock on each of its servers.
    servers = max(1, len(site.servers))
    with holdfast.connect(site.url, patience_s=TIMEOUT_S) as client:
        use_new_name(client)
        client_bytes, connections = _of_a_client(site, client)
        with contextlib.closing(Holder(site.url)) as holder:
            holder.take(1)
            renewal_s = cost_s(holder.renew)
            before_mb = site.memory_mb()
            holder.take(BATCH - 1)
            lock_bytes = (site.memory_mb() - before_mb) * 1e6 / (BATCH - 1) / servers
            batched_s = cost_s(holder.renew_after_pause) / BATCH
        acquisition_s = cost_s(lambda: use_new_name(client))
    return Costs(acquisition_s, renewal_s, batched_s, lock_bytes, client_bytes / servers, connections)


def use_new_name(client: holdfast.Client) -> None:
    with client.lock(next(NAMES)):
        pass


@contextlib.contextmanager
def metering(name: str, site: Site) -> Iterator[Meter]:
    """Yield the meter of an engine. Of a quorum, it reads one server. SQLite's server is this process."""
    if name in WRITES_PER_S:
        engine: Any = resolve(site.url, "", None)
        kind = type(engine.store)
        with mock.patch.object(kind, "write", autospec=True, side_effect=kind.write) as write:
            yield lambda: write.call_count / WRITES_PER_S[name]
    elif site.servers:
        server = site.servers[0]
        processes = processes_of(server, server.etcd) if isinstance(server, KubernetesServer) else processes_of(server)
        yield lambda: cpu_s(processes)
    else:
        yield time.process_time


class Holder:
    """A client without a renewer: it renews its locks only when it is told to."""

    def __init__(self, url: str) -> None:
        self._engine = resolve(url, "", None)
        continuity = continuity_of(self._engine)
        self._id_mark = continuity.id_mark if continuity else ""
        self._link = self._engine.blocking_link()
        self._held: list[tuple[Turnstile, Claim]] = []
        self._members: tuple[ClaimView, ...] = ()

    def take(self, count: int) -> None:
        for name in itertools.islice(NAMES, count):
            inbox = self._link.inbox
            claim_id = f"{inbox}{self._id_mark}.{len(self._held) + 1:x}"
            held = Turnstile("lock", name, 1), Claim(claim_id, 1, TTL_S, inbox, "bench")
            assert self._link.call(self._engine.enter(*held, False), TIMEOUT_S).state is State.ADMITTED
            self._held.append(held)

    def join(self, count: int) -> None:
        inbox = self._link.inbox
        for number in range(count):
            claim = Claim(f"{inbox}{self._id_mark}.{number:x}", 0, TTL_S, inbox, "bench", b"web-%d:8080" % number)
            self._link.call(self._engine.enter(GROUP, claim, False), TIMEOUT_S)

    def list_members(self) -> None:
        self._members = self._link.call(glance_at(self._engine, GROUP, self._members), TIMEOUT_S).claims

    def renew(self) -> None:
        for request in self._engine.renew(self._held):
            self._link.call(request, TIMEOUT_S)

    def renew_after_pause(self) -> None:
        """Renew once the locks have left the processor's caches, as they do when there are many. It costs double."""
        time.sleep(0.05)
        self.renew()

    def close(self) -> None:
        self._link.close()


def _round(step: Callable[[], object], busy_s: Meter, round_s: float) -> float:
    """Repeat ``step`` for ``round_s``, and return its mean cost."""
    before, end, steps = busy_s(), time.monotonic() + round_s, 0
    while not steps or time.monotonic() < end:
        step()
        steps += 1
    return (busy_s() - before) / steps


def join(url: str, taken: str) -> holdfast.Client:
    """Return a new client that holds a lock, and has waited in vain for the lock ``taken``."""
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(holdfast.connect(url, patience_s=TIMEOUT_S))
        client.lock(next(NAMES)).acquire()
        with contextlib.suppress(holdfast.AcquireTimeout):
            client.lock(taken).acquire(timeout_s=0.2)
        stack.pop_all()
    return client


def _of_a_client(site: Site, first: holdfast.Client) -> tuple[float, float]:
    """Return the bytes and the connections that one more client costs."""
    with first.lock("taken"), contextlib.ExitStack() as stack:
        before_mb, before = Site.memory_mb(site), _connections(site)
        for _ in range(CLIENTS):
            stack.enter_context(join(site.url, "taken"))
        return (Site.memory_mb(site) - before_mb) * 1e6 / CLIENTS, (_connections(site) - before) / CLIENTS


def _connections(site: Site) -> int:
    """Return the number of established connections to the first server."""
    ends = [f":{server.port:04X}" for server in site.servers[:1]]
    lines = Path("/proc/net/tcp").read_text().splitlines()[1:]
    return sum(remote[-5:] in ends and state == "01" for _, _, remote, state, *_ in map(str.split, lines))
