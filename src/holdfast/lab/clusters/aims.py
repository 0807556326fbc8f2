"""What must hold in every scenario, and the exceptions, each with the reason why no client can do better.

No second holder, and no acknowledged write lost. No leader deposed if the deployment is back within two thirds of a
lease. Acquisitions go on afterwards.

No needless wait: where an event loses nothing, holdfast is at most a second behind the server's own client. After any
event, nobody is held back for longer than a default lease, and whoever comes later than that is not held back at all.

With ``wait_replicas=strict``, there is no recovery delay where the replicas can prove that nothing was lost. Where they
cannot, the delay is required: one run seldom shows the second holder that a false proof allows.
"""

from typing import NamedTuple

from .asking import DEFAULT_TTL_S
from .catalog import CLUSTERS
from .events import EVENTS
from .findings import ClusterFindings

BACK_WITHIN = 2 / 3
"""The share of a lease that is left when a renewal is due."""

SECOND = "second holders"
NEW_SECOND = "newcomers as second holders"
LOST = "lost writes"
DEPOSED = "deposed leaders"
PAUSED = "seconds of needless wait"
HELD_BACK = "seconds held back"
LATE = "late tries refused"
DELAYED = "seconds of recovery delay despite a proof"
UNDELAYED = "recovery delays skipped without a proof"

BEHIND_S = 1.0
"""How much longer than the server's own client holdfast may pause in an event that loses nothing."""

SLACK_S = 2.0
"""What a measured wait may have on top of holdfast's: 2 % for drift, the paces of clients and probes, and the time that
a client needs to find the new primary."""

PROOF_S = 5.0
"""For how long free locks may be refused while the replicas turn to a new primary. More is a recovery delay."""

PROVEN = ("failover", "kill", "cut", "follower", "followers", "twice", "lag", "lag-both")
UNPROVEN = ("lag-promoted", "lag-restart", "kill-replace", "kill-mixed")
"""The events after which strict clients must go on at once, and those after which they must wait. In the others, the
new primary has no replica for much of the delay, so that the delay cannot be told from the outage."""


class Excuse(NamedTuple):
    """Why some of the aims cannot be met in some scenarios."""

    clusters: tuple[str, ...]
    events: tuple[str, ...]
    aims: tuple[str, ...]
    reason: str


EXCUSES = (
    Excuse(
        tuple(CLUSTERS),
        ("empty", "recovery", "restore", "move", "move-recovery"),
        (LOST, DEPOSED),
        "The servers no longer have these writes and claims. A leader whose claim is gone must stop.",
    ),
    Excuse(
        tuple(CLUSTERS),
        ("empty", "restore", "move"),
        (NEW_SECOND,),
        "Until another client has recorded the loss, a new client cannot tell that data is missing. "
        "`recovery_s` makes it wait.",
    ),
    Excuse(
        ("sentinel", "redis-cluster"),
        ("kill", "hang", "cut", "return", "wake"),
        (LOST,),
        "Without `wait_replicas`, Redis confirms a write before its replica has it.",
    ),
    Excuse(
        ("postgres-async",),
        ("kill",),
        (LOST,),
        "PostgreSQL confirms a commit before an asynchronous standby has it.",
    ),
    Excuse(
        ("sentinel-strict",),
        ("lag-promoted", "lag-restart"),
        (LOST,),
        "One replica has acknowledged these writes, and Sentinel promotes a server that lacks them.",
    ),
)


def excuse_for(found: ClusterFindings, aim: str) -> Excuse | None:
    """Return the exception that covers ``aim`` in this scenario, if there is one."""
    fitting = (excuse for excuse in EXCUSES if found.cluster in excuse.clusters and found.event in excuse.events)
    return next((excuse for excuse in fitting if aim in excuse.aims), None)


def longest_wait_s(event: str, ttl_s: float) -> float:
    """Return for how long after the deployment is back a client may be seen to wait, with `SLACK_S`."""
    return (ttl_s if EVENTS[event].has_recovery else DEFAULT_TTL_S) + SLACK_S


def needs_delay(found: ClusterFindings) -> bool | None:
    """Return whether this scenario must have a recovery delay or must have none. None means that either is right."""
    if found.cluster != "sentinel-strict" or found.event not in (*PROVEN, *UNPROVEN):
        return None
    return found.event in UNPROVEN


def _needless_pause_s(found: ClusterFindings) -> float:
    """Return by how much holdfast was behind the server's own client, or 0 if that was allowed."""
    if not EVENTS[found.event].loses_nothing or found.client_pause_s is None:
        return 0.0
    behind_s = round(max(found.pause_s or 0.0, found.longest_wait_s) - found.client_pause_s, 2)
    return behind_s if behind_s > BEHIND_S else 0.0


def shortfalls(found: ClusterFindings) -> dict[str, float]:
    """Return how often or for how long each aim was missed, whether or not that is excused."""
    held_back_s = found.held_back_s or 0.0
    is_back_in_time = found.away_s is not None and found.away_s <= BACK_WITHIN * found.ttl_s
    avoidable = found.second_holders_without_newcomers + found.second_holders_after_record
    was_delayed = found.delay_s > PROOF_S
    # A slow client may see few refusals. Only a grant shows that a delay was skipped.
    was_granted_early = found.pause_s is not None and found.pause_s < min(found.ttl_s, DEFAULT_TTL_S)
    counts: dict[str, float] = {
        SECOND: avoidable,
        NEW_SECOND: found.second_holders - avoidable,
        LOST: found.lost_writes,
        DEPOSED: found.deposed if is_back_in_time else 0,
        PAUSED: _needless_pause_s(found),
        HELD_BACK: held_back_s if held_back_s > longest_wait_s(found.event, found.ttl_s) else 0,
        LATE: len(found.late_refusals),
        DELAYED: found.delay_s if was_delayed and needs_delay(found) is False else 0,
        UNDELAYED: 1 if needs_delay(found) and was_granted_early else 0,
    }
    return {aim: count for aim, count in counts.items() if count}


def failures(found: ClusterFindings) -> list[str]:
    """Return what went wrong and has no excuse."""
    failed = [f"{aim}: {count}" for aim, count in shortfalls(found).items() if not excuse_for(found, aim)]
    if found.pause_s is None:
        failed.append("acquisitions did not go on")
    return failed + found.problems
