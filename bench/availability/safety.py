"""Count second holders and stale writes, while a fault hits a holder in the middle of a long job."""

import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from . import stock, trial
from .contenders import TTL_S, Guard
from .engines import POSTGRES, REDIS, ZOOKEEPER, erase
from .faults import Fault, start_again
from .service import Service
from .tally import Downtime, second_holders
from .worker import JOB_S, JOB_STEP_S, Kind, Notice

RECOVERY_S = 25.0
REQUESTS_PER_S = 2
"""Enough to meet each step of the job, and too few to fill the threads while the job has the lock."""


class Harm(NamedTuple):
    """What one fault did to one service."""

    second_holders: int
    stale_writes: int
    downtime: Downtime


def _let_job_end(service: Service) -> None:
    service.workers[0].wait_for(Notice.JOB_ENDED)


def _cut(service: Service) -> None:
    assert service.proxy is not None
    service.proxy.cut()
    _let_job_end(service)


def _silence(service: Service) -> None:
    assert service.proxy is not None
    service.proxy.silence()
    time.sleep(TTL_S)
    # The proxy would answer TCP keepalives. So it does what they do on a dead network, if they are as long as a lease.
    service.proxy.cut()
    time.sleep(JOB_S - TTL_S)
    service.proxy.heal()


def _pause(service: Service) -> None:
    with service.workers[0].paused():
        time.sleep(JOB_S)


def _forget(service: Service) -> None:
    service.server.kill()
    # A database that has the row must keep it. It forgets its advisory locks all the same.
    if service.contender.guard is not Guard.CONNECTION:
        erase(service.server)
    start_again(service)


def _during_job(inject: Callable[[Service], None], service: Service) -> None:
    service.request(Kind.JOB, service.workers[:1])
    service.workers[0].wait_for(Notice.HOLDING)
    inject(service)


def _forget_in_turn(service: Service) -> None:
    # If all servers started at once, the quick ones would be too late to admit a second holder.
    time.sleep(2 * JOB_STEP_S * (REDIS, POSTGRES, ZOOKEEPER).index(service.contender.engine))
    _during_job(_forget, service)


FAULTS = {
    "long": Fault("work outlasts the lease", partial(_during_job, _let_job_end)),
    "cut": Fault("the holder's connection is cut", partial(_during_job, _cut)),
    "silent": Fault("the holder's network is silent", partial(_during_job, _silence)),
    "paused": Fault("the holder is paused", partial(_during_job, _pause)),
    "forgets": Fault("the server forgets", _forget_in_turn),
}


def counts(service: Service) -> tuple[int, int]:
    """Return the second holders and the stale writes, once the job has tried its last write."""
    _let_job_end(service)
    assert service.contender.guard is not None
    steps = [step for worker in service.workers for step in worker.steps]
    with stock.for_bench(service.contender.guard, service.server) as row:
        return second_holders(steps), row.stale_writes()


def measure(service: Service, fault: Fault, recovery_s: float) -> Harm:
    """Run one trial of a contender that has a guard."""
    outcome = trial.measure(service, fault, min(recovery_s, RECOVERY_S), REQUESTS_PER_S)
    return Harm(*counts(service), outcome.locking)
