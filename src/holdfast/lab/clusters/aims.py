"""What must hold in every scenario, and the exceptions, each with the reason why no client can do better.

No second holder, and no acknowledged write lost. No leader deposed if the deployment is back within two thirds of a
lease. Acquisitions go on afterwards.
"""

from __future__ import annotations

from typing import NamedTuple

from .catalog import CLUSTERS
from .findings import ClusterFindings

BACK_WITHIN = 2 / 3
"""The share of a lease that is left when a renewal is due."""

SECOND, NEW_SECOND, LOST, DEPOSED = "second holders", "newcomers as second holders", "lost writes", "deposed leaders"


class Excuse(NamedTuple):
    """Why some of the aims cannot be met in some scenarios."""

    clusters: tuple[str, ...]
    events: tuple[str, ...]
    aims: tuple[str, ...]
    reason: str


EXCUSES = (
    Excuse(
        tuple(CLUSTERS),
        ("empty", "recovery", "restore"),
        (LOST, DEPOSED),
        "The servers no longer have these writes and claims. A leader whose claim is gone must stop.",
    ),
    Excuse(
        tuple(CLUSTERS),
        ("empty", "restore"),
        (NEW_SECOND,),
        "A client that never saw the earlier data cannot tell that any is missing. `recovery_s` makes it wait.",
    ),
    Excuse(
        ("sentinel", "redis-cluster"),
        ("kill", "hang", "cut", "return", "wake"),
        (LOST,),
        "Without `wait_replicas`, Redis confirms a write before its replica has it.",
    ),
)


def excuse_for(found: ClusterFindings, aim: str) -> Excuse | None:
    """Return the exception that covers ``aim`` in this scenario, if there is one."""
    fitting = (one for one in EXCUSES if found.cluster in one.clusters and found.event in one.events)
    return next((one for one in fitting if aim in one.aims), None)


def shortfalls(found: ClusterFindings) -> dict[str, int]:
    """Return how often each aim was missed, whether or not that is excused."""
    is_back_in_time = found.away_s is not None and found.away_s <= BACK_WITHIN * found.ttl_s
    counts = {
        SECOND: found.second_holders_without_newcomers,
        NEW_SECOND: found.second_holders - found.second_holders_without_newcomers,
        LOST: found.lost_writes,
        DEPOSED: found.deposed if is_back_in_time else 0,
    }
    return {aim: count for aim, count in counts.items() if count}


def failures(found: ClusterFindings) -> list[str]:
    """Return what went wrong and has no excuse."""
    failed = [f"{aim}: {count}" for aim, count in shortfalls(found).items() if not excuse_for(found, aim)]
    if found.pause_s is None:
        failed.append("acquisitions did not go on")
    return failed + found.problems
