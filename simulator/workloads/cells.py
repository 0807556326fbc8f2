"""Simulated workloads in which clients read and write a cell.

Clients also try to write after they have lost the right to do so, for example after their lease has expired.
"""

from holdfast.core import cell as cells
from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.errors import HoldfastError
from holdfast.model import Turnstile

from ..host import Host
from .base import OpenedCell, Workload, acquire_lease, increment, number, open_cell, release_lease


class Cells(Workload):
    """A simulated workload in which clients write a cell under a lock.

    Sometimes they also write after they have lost the lock, which must be refused.
    """

    protocol = "cells"

    async def round(self, host: Host) -> bool:
        plan, random = host.plan, host.random.random
        turnstile = Turnstile("lock", host.key(), 1)
        spec = LockSpec(turnstile, ttl_s=plan.ttl_s, renew=random() < 0.5)
        for _ in range(int(random() * 3)):
            await read_cell(host, turnstile.address)
        held = await acquire_lease(host, leases.new_claim_state(host.session, spec), QUEUE, None)
        if held is None:
            return False
        # A handle from open_cell() supports only one write at a time, so each task keeps its own list of handles.
        openings: list[OpenedCell] = host.runtime.local_values().setdefault("openings", [])
        for _ in range(1 + int(random() * 2)):
            if (opening := await open_cell(host, held.key, held)) is not None:
                openings.append(opening)
            if random() < 0.7:
                await host.runtime.sleep(plan.work_s * random())
            for _ in range(1 + int(random() * 3) if openings else 0):
                await increment(host, openings[-1] if random() < 0.8 else openings[int(random() * len(openings))])
                if random() < 0.4:
                    await read_cell(host, turnstile.address)
        return await release_lease(host, held)


async def read_cell(host: Host, cell: str) -> None:
    """Read ``cell`` from the simulated machine ``host``, without holding its lock.

    The call and its result are added to the run's event log.
    """
    id = host.new_id()
    host.note("call", id=id, op="read", key=cell)
    try:
        snapshot = await cells.read(host.session, cell, ())
    except HoldfastError:
        host.note("unknown", id=id)
    else:
        host.note("done", id=id, value=number(snapshot.value), version=snapshot.version, token=snapshot.token)
