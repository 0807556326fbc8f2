"""Send steady requests to one service while one fault comes and goes."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from .faults import Fault
from .service import Service
from .tally import BACK_FOR_S, REQUESTS_PER_S, SERVED_WITHIN_S, Downtime, downtime, ticks
from .worker import Kind, Notice

CALM_S = 3.0 + 0.7 / REQUESTS_PER_S
"""A fault begins between two requests. Otherwise a race would decide whether it meets a holder."""
CHECK_EVERY_S = 0.5
LONGEST_S = 600.0


class Outcome(NamedTuple):
    """The downtime of the requests that need the lock or the leader, and of those that need neither."""

    locking: Downtime
    plain: Downtime


def measure(service: Service, fault: Fault, recovery_s: float, per_s: float = REQUESTS_PER_S) -> Outcome:
    """Run one trial. It ends when the service is back, or else ``recovery_s`` after the fault."""
    locking: dict[int, float] = {}
    plain: dict[int, float] = {}

    def inject_and_watch() -> Outcome:
        time.sleep(CALM_S)
        began = time.monotonic()
        fault.inject(service)
        ended = time.monotonic()
        time.sleep(min(recovery_s, BACK_FOR_S) + SERVED_WITHIN_S)
        while True:
            until = time.monotonic() - SERVED_WITHIN_S  # later requests may still be served
            count = partial(
                downtime, answered_at=service.answered_at, began=began, ended=ended, until=until, per_s=per_s
            )
            outcome = Outcome(count(locking.copy()), count(plain.copy()))
            is_back = outcome.locking.is_back and outcome.plain.is_back
            if is_back or until >= ended + recovery_s:
                return outcome
            time.sleep(CHECK_EVERY_S)

    with ThreadPoolExecutor(1) as thread:
        watch = thread.submit(inject_and_watch)
        for due in ticks(per_s, LONGEST_S):
            if watch.done():
                break
            plain[service.request(Kind.PLAIN)] = due
            if fault.needs_leader:
                locking[service.request(Kind.PLAIN, service.workers_with(Notice.ELECTED))] = due
            else:
                locking[service.request(Kind.LOCKING)] = due
    return watch.result()
