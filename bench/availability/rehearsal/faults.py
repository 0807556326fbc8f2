"""The faults. Each returns for how many seconds the deployment itself had no working primary."""

import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from .deployments import Deployment
from .hosts import Host

HANG_S = 28
"""This is longer than the lease of an order, its session on ZooKeeper, and the lease of `lead`."""


class Fault(NamedTuple):
    """A fault, and what may be expected of the service."""

    title: str
    inject: Callable[[Deployment, Sequence[Host]], float]
    is_routine: bool = False
    """Whether the orders must be back right after the server. Other faults may cost a pause or a session."""
    stops_the_leader: bool = False
    """Whether the program under `lead` has to start again."""


def _fail_over(deployment: Deployment, hosts: Sequence[Host]) -> float:
    former = deployment.leader()
    deployment.begin_planned_failover()
    return deployment.wait_for_leader(besides=former)


def _restart(deployment: Deployment, hosts: Sequence[Host]) -> float:
    primary = deployment.leader()
    primary.kill()
    primary.launch()
    return deployment.wait_for_leader()


def _kill(deployment: Deployment, hosts: Sequence[Host]) -> float:
    former = deployment.leader()
    former.kill()
    return deployment.wait_for_leader(besides=former)


def _silence(deployment: Deployment, hosts: Sequence[Host]) -> float:
    former = deployment.leader()
    former.pause()
    return deployment.wait_for_leader(besides=former)


def _hang(deployment: Deployment, hosts: Sequence[Host]) -> float:
    for server in deployment.all():
        server.pause()
    time.sleep(HANG_S)
    for server in deployment.all():
        server.resume()
    return HANG_S + deployment.wait_for_leader()


def _kill_workers(deployment: Deployment, hosts: Sequence[Host]) -> float:
    for host in hosts:
        host.kill_worker(host.occupy_a_worker(deployment.long_ttl_s))
    return 0.0


FAULTS = {
    "planned": Fault("a planned failover", _fail_over, is_routine=True),
    "restarted": Fault("the primary restarts", _restart, is_routine=True),
    "worker": Fault("a worker is killed", _kill_workers, is_routine=True, stops_the_leader=True),
    "killed": Fault("the primary is killed", _kill, is_routine=True),
    "silent": Fault("the primary is silent", _silence),
    "hang": Fault(f"all servers hang for {HANG_S} s", _hang, stops_the_leader=True),
}
