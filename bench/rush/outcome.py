"""The figures of one load, from the reports of its processes."""

import itertools
import statistics
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from .load import Load
from .tally import Hold, Report


class Outcome(NamedTuple):
    """What became of the calls of one load."""

    load: Load
    offered_per_s: float
    served_per_s: float
    refused: int
    late_s: float
    """The longest time for which a caller that was not served has waited beyond its timeout."""
    errors: Counter[str]
    overlaps: int
    bystander_s: float
    """The longest time that a free lock of the same client took."""
    leases_lost: int
    hand_over_s: float | None
    """On one mutex, the mean time from the end of a holder's work to the start of the next holder's."""


def combine(load: Load, start: float, reports: Sequence[Report]) -> Outcome:
    holds = sorted(hold for report in reports for hold in report.holds)
    measured = [hold for hold in holds if hold.entered >= start + load.warm_up_s]
    gaps_s = [later.entered - earlier.left for earlier, later in itertools.pairwise(measured)]
    return Outcome(
        load=load,
        offered_per_s=sum(report.offered for report in reports) / load.measured_s,
        served_per_s=sum(report.served for report in reports) / load.measured_s,
        refused=sum(report.refused for report in reports),
        late_s=max(report.late_s for report in reports),
        errors=sum((report.errors for report in reports), Counter[str]()),
        overlaps=count_overlaps(holds),
        bystander_s=max(report.bystander_s for report in reports),
        leases_lost=sum(report.leases_lost for report in reports),
        hand_over_s=statistics.fmean(gaps_s) if gaps_s else None,
    )


def count_overlaps(holds: Sequence[Hold]) -> int:
    """Count the holders that entered a lock which had no room for them."""
    entries = [(hold.entered, hold.share, hold.name) for hold in holds]
    exits = [(hold.left, -hold.share, hold.name) for hold in holds]
    taken = defaultdict[str, float](float)
    count = 0
    for _, change, name in sorted(entries + exits):
        taken[name] += change
        count += change > 0 and taken[name] > 1
    return count
