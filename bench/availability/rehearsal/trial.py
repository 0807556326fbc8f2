"""Send steady requests to several hosts on one deployment, while one fault happens."""

import contextlib
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ..tally import REQUESTS_PER_S, SERVED_WITHIN_S, Downtime, downtime, ticks
from .deployments import DEPLOYMENTS, Deployment
from .faults import Fault
from .hosts import HOSTS, Host
from .settings import Settings
from .waiting import PATIENCE_S, comes_true

CALM_S = 4.0
WATCH_S = 13.0
"""A trial goes on for at least this long, since Sentinel demotes the former primary about 10 s after a failover."""
RECOVERY_S = 45.0
LONGEST_S = 600.0
CHECK_EVERY_S = 0.5


class Outcome(NamedTuple):
    """What a fault did to one host."""

    away_s: float
    """For how long the deployment itself had no working primary."""
    orders: Downtime
    pages: Downtime
    second_holders: int
    crashes: list[str]
    """The errors that the guide does not tell a service to expect."""
    restarts: int
    """How often the program under `lead` started again."""
    is_load_behind: bool
    """Whether requests that should have been judged were not even sent, because the machine is too busy."""


@contextlib.contextmanager
def running(
    folder: Path, engine: str, settings: Settings, names: Iterable[str] = HOSTS, per_s: float = REQUESTS_PER_S
) -> Iterator[tuple[Deployment, list[Host]]]:
    """Yield a deployment and the hosts with these ``names``, under load. Their logs and notes stay in ``folder``."""
    with contextlib.ExitStack() as stack:
        deployment = stack.enter_context(DEPLOYMENTS[engine](folder, settings))
        hosts = [stack.enter_context(HOSTS[name](folder / name, deployment.url, settings).running()) for name in names]
        with _load(hosts, per_s=1):  # the full load would leave a backlog in the hosts that start slowly
            wait_until_all_serve(hosts)
        with _load(hosts, per_s):
            yield deployment, hosts


@contextlib.contextmanager
def _load(hosts: Sequence[Host], per_s: float) -> Iterator[None]:
    done = threading.Event()

    def send(host: Host) -> None:
        for count, due in enumerate(ticks(per_s, LONGEST_S)):
            if done.is_set():
                return
            host.tick(count, due)

    with ThreadPoolExecutor(len(hosts)) as threads:
        senders = [threads.submit(send, host) for host in hosts]
        try:
            yield
        finally:
            done.set()
            for sender in senders:
                sender.result()


def wait_until_all_serve(hosts: Sequence[Host]) -> None:
    """Wait until each host has served an order that is not yet due. Raises `TimeoutError`."""
    now = time.monotonic()
    for host in hosts:
        if not comes_true(partial(host.serves_after, now)):
            raise TimeoutError(f"{host.title} has served no order for {PATIENCE_S:g} s: {host.notes('refused')[-1:]}")


def measure(deployment: Deployment, hosts: Sequence[Host], fault: Fault) -> dict[str, Outcome]:
    """Inject the fault. Return the outcomes by the hosts' titles once all are back, or else after `RECOVERY_S`."""
    time.sleep(CALM_S)
    began = time.monotonic()
    away_s = fault.inject(deployment, hosts)
    ended = time.monotonic()
    outcomes: dict[str, Outcome] = {}

    def are_all_back() -> bool:
        until = time.monotonic() - SERVED_WITHIN_S  # later requests may still be served
        for host in hosts:
            count = partial(downtime, answered_at=host.answered_at(), began=began, ended=ended, until=until)
            programs = {note["pid"] for note in host.notes("running")}
            outcomes[host.title] = Outcome(
                away_s=away_s,
                orders=count(host.orders.copy()),
                pages=count(host.pages.copy()),
                second_holders=len(host.notes("second holder")),
                crashes=[note["error"] for note in host.notes("crashed")],
                restarts=max(0, len(programs) - 1),
                is_load_behind=max(host.orders.copy().values()) < until,
            )
        return all(outcome.orders.is_back and outcome.pages.is_back for outcome in outcomes.values())

    time.sleep(WATCH_S)
    comes_true(are_all_back, RECOVERY_S - WATCH_S, CHECK_EVERY_S)
    return outcomes
