"""What happens to a service. Each function injects a fault, and returns when its cause has gone."""

import time
from collections.abc import Callable
from typing import NamedTuple

from .engines import Engine, set_full
from .service import Service
from .tally import ticks
from .worker import SLOW_WORK_S, Kind, Notice

CRASHES = 4
RESTART_EVERY_S = 2.0
STALL_S = 3.0
OUTAGE_S = 8.0
SPIKE_S = 2.0
SPIKE_PER_S = 100


class Fault(NamedTuple):
    """One row of the tables."""

    title: str
    inject: Callable[[Service], None]
    needs_leader: bool = False
    """Whether requests that only the leader can answer take the place of the locking ones."""
    applies_to: Callable[[Engine], bool] = lambda engine: True


def _kill_holder(service: Service) -> None:
    holder = service.workers[0]
    service.request(Kind.SLOW, [holder])
    holder.wait_for(Notice.HOLDING)
    service.replace(holder)


def _kill_waiter(service: Service) -> None:
    holder, waiter = service.workers[:2]
    service.request(Kind.SLOW, [holder])
    holder.wait_for(Notice.HOLDING)
    service.request(Kind.LOCKING, [waiter])
    time.sleep(SLOW_WORK_S / 2)
    service.replace(waiter)


def _kill_leader(service: Service) -> None:
    (leader,) = service.workers_with(Notice.ELECTED)
    service.replace(leader)


def _crash_loop(service: Service) -> None:
    worker = service.workers[0]
    for _ in ticks(1 / RESTART_EVERY_S, CRASHES * RESTART_EVERY_S):
        service.request(Kind.SLOW, [worker])
        time.sleep(SLOW_WORK_S / 2)  # now it holds the lock, or waits behind its dead predecessor
        worker = service.replace(worker)


def _deploy(service: Service) -> None:
    for worker in service.workers.copy():
        service.replace(worker, gracefully=True)


def _stall(service: Service) -> None:
    service.server.pause()
    time.sleep(STALL_S)
    service.server.resume()


def _restart(service: Service, down_s: float = 0.0) -> None:
    service.server.kill()
    time.sleep(down_s)
    start_again(service)


def start_again(service: Service) -> None:
    service.server.launch()  # `start` may move to another port, where the workers would not find it
    if not service.server.comes_up():
        raise RuntimeError(f"the server at {service.server.url} did not start again")


def _fill(service: Service) -> None:
    set_full(service.server, is_full=True)
    time.sleep(OUTAGE_S)
    set_full(service.server, is_full=False)


def _spike(service: Service) -> None:
    for _ in ticks(SPIKE_PER_S, SPIKE_S):
        service.request(Kind.LOCKING)


FAULTS = {
    "holder": Fault("the holder is killed", _kill_holder),
    "waiter": Fault("a waiter is killed", _kill_waiter),
    "leader": Fault("the leader is killed", _kill_leader, needs_leader=True),
    "crashes": Fault("a crash loop", _crash_loop),
    "deploy": Fault("a deploy", _deploy),
    "stall": Fault(f"the engine stalls for {STALL_S:g} s", _stall),
    "restart": Fault("the engine restarts", _restart),
    "down": Fault(f"the engine is down for {OUTAGE_S:g} s", lambda service: _restart(service, OUTAGE_S)),
    "full": Fault(f"the engine is full for {OUTAGE_S:g} s", _fill, applies_to=lambda engine: engine.can_fill),
    "spike": Fault(f"a spike of {SPIKE_S:g} s", _spike),
}
