"""The table of workloads that the simulator can run, such as locks, semaphores and elections.

Each is listed under its protocol name, which is used to select it on the command line.
"""

from __future__ import annotations

from .evictor import EVICTIONS
from .plan import Plan, make
from .workloads.base import Workload
from .workloads.cells import Cells, DocumentCells, QuorumCells
from .workloads.elections import Election
from .workloads.groups import Group
from .workloads.locks import DocumentLock, Lock, QuorumLock, ReadWrite, Semaphore
from .workloads.partitions import Partitions
from .workloads.sticky_locks import Sticky
from .workloads.store_caches import StoreCache
from .workloads.store_counters import StoreCounter, StrictCounter
from .workloads.stores import Store, StoreList

KINDS: dict[str, type[Workload]] = {
    kind.protocol: kind
    for kind in (
        Lock,
        Semaphore,
        ReadWrite,
        Election,
        Cells,
        Sticky,
        Group,
        Partitions,
        QuorumLock,
        QuorumCells,
        DocumentLock,
        DocumentCells,
        Store,
        StoreCache,
        StoreList,
        StoreCounter,
        StrictCounter,
    )
}
PROTOCOLS = tuple(KINDS)


def plan_of(protocol: str, seed: int) -> Plan:
    """Generate the settings and faults for one simulated run of the workload ``protocol``,
    from the random seed ``seed``.
    """
    kind = KINDS[protocol]
    backend = kind.backend
    plan = make(
        protocol,
        seed,
        most_rounds=min(kind.most_rounds, backend.most_rounds),
        nodes=backend.nodes,
        ttls_s=kind.ttls_s or backend.ttls_s,
        tasks=kind.tasks,
        round_s=kind.round_s,
        server_faults=backend.faults,
        wild_server_faults=backend.wild_faults,
        evictions=EVICTIONS if backend.leases else (),
    )
    return kind.fitted(plan)
