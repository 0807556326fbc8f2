"""Run a fault-injection test on processes that elect a leader and divide partitions of work among themselves.

Measure how long there was no leader, and how long partitions had no owner.
"""

import statistics
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from holdfast.lab import history
from holdfast.lab.checkers import owners
from holdfast.lab.storm.intended_effects import excused
from holdfast.lab.storm.plan import FAULTS, StormPlan
from holdfast.lab.storm.storm import StormOutcome, impossible_faults, run
from holdfast.lab.storm.targets import started_target
from holdfast.lab.storm.workloads import WORKLOADS

MEMBERS, TTL_S = 10, 2.0
KINDS = ("partitions", "election")
AWAY_AT_ONCE = 4
JUDGED = {"two owners at once": ("admission", "owners"), "tokens that fell": ("tokens",),
          "checkpoints lost or stale": ("writes", "linearizable")}  # fmt: skip


class Storm(NamedTuple):
    """The results of a fault-injection test, including how long there was no leader and how long
    partitions of work had no owner.
    """

    outcome: StormOutcome
    gaps_s: dict[str, list[float]]
    """The length in seconds of each period without a leader (key "election"), or in which a partition had
    no owner (key "partitions").
    """

    @property
    def minutes(self) -> float:
        return self.outcome.seconds / 60

    @property
    def wrong(self) -> list[int]:
        """The number of violations of each kind, such as "two owners at once", in the order in
        which `JUDGED` lists the kinds.
        """
        found = [one.verdict for one in self.outcome.judged]
        return [sum(one.counts.total() for one in found if one.name in names) for names in JUDGED.values()]

    def __str__(self) -> str:
        done = self.outcome
        faults = ", ".join(f"{number} {name}" for name, number in done.faults.most_common())
        saves = sum(one.verdict.checked for one in done.judged if one.verdict.name == "linearizable")
        wrong = "; ".join(f"{what}: {count}" for what, count in zip(JUDGED, self.wrong, strict=True))
        return (
            f"{self.minutes:.0f} minutes, {done.faults.total()} faults ({faults}); "
            f"{done.acquired.total()} times something came to have an owner\n"
            f"{wrong} (of {saves})\n"
            f"without an owner: a partition {_spread(self.gaps_s['partitions'])}; "
            f"without a leader: {_spread(self.gaps_s['election'])}"
        )


def _spread(values: Sequence[float]) -> str:
    if not values:
        return "never"
    return f"{len(values)} times, median {statistics.median(values):.2f} s, longest {max(values):.2f} s"


def measure(name: str, minutes: float, members: int = MEMBERS, seed: int = 1) -> Storm:
    """Run a fault-injection test on the engine ``name`` for ``minutes`` minutes, and return the results.

    In the test, ``members`` processes elect a leader and divide work among themselves. All default faults that the
    engine supports are injected.
    """
    with started_target(name, TTL_S) as target, tempfile.TemporaryDirectory() as folder:
        unfit = impossible_faults(target, list(FAULTS))
        faults = tuple(kind for kind, fault in FAULTS.items() if fault.default and kind not in unfit)
        plan = StormPlan(KINDS, faults, minutes * 60, members, seed, away_at_once=AWAY_AT_ONCE)
        done = run(plan, target, Path(folder) / "storm", lambda: None, lambda line: print(line, file=sys.stderr))
        events = excused(history.read(done.folder / "history.jsonl").events)
    calm_at = next(event["at"] for event in events if event["what"] == "calm")
    free = [gap for gap in owners.gaps(events) if gap.end < calm_at]
    return Storm(done, {kind: [one.end - one.start for one in free if WORKLOADS[kind].owns(str(one.key))]
                        for kind in KINDS})  # fmt: skip
