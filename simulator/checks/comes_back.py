"""The check "it comes back": soon after a trigger has gone, each client is served as before.

It knows only when calls began and how they ended, so it can judge any service.

Two timeouts and 2 s after the trigger, every new call must be served, and no client may be much slower than before. If
the trigger leaves a lease or a pause running, the time counts from the end of that lease or pause. The check can miss a
relapse, since it watches for only 1.5 s.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from statistics import median
from typing import NamedTuple

from holdfast.lab.checkers import Verdict

SERVED = "served"

TIMEOUTS = 2
GRACE_S = 2.0
"""A service has `TIMEOUTS` of its callers' timeouts to come back, and this long."""

SLOWER = 3
SLOWER_BY_S = 0.1
"""Afterwards, a client's median call may take `SLOWER` times as long as its slowest call before, and this long."""


class Call(NamedTuple):
    """One call of a steady load."""

    client: str
    began_at: float
    ended_at: float
    """Infinite for a call that never ended."""
    outcome: str
    """`SERVED`, or what the caller got instead."""


class Disturbance(NamedTuple):
    """The time from a trigger's start until it has gone, together with any lease or pause that it left behind."""

    began_at: float
    ended_at: float

    def back_at(self, timeout_s: float) -> float:
        """Return from when new calls with this timeout must be served."""
        return self.ended_at + TIMEOUTS * timeout_s + GRACE_S


def check(calls: Iterable[Call], disturbance: Disturbance, timeout_s: float) -> Verdict:
    """Judge each client by itself, since the total can hide one that starves.

    The verdict is undecided if a client was not served in full before the disturbance, or has no calls to compare.
    """
    verdict = Verdict("it comes back")
    back_at = disturbance.back_at(timeout_s)
    by_client: dict[str, list[Call]] = defaultdict(list)
    for call in calls:
        by_client[call.client].append(call)
    if not by_client:
        verdict.undecided.append("there were no calls")
    for client, own_calls in by_client.items():
        before = [call for call in own_calls if call.ended_at < disturbance.began_at]
        after = [call for call in own_calls if call.began_at >= back_at]
        verdict.checked += len(after)
        if failures := _failures(before):
            verdict.undecided.append(f"{client} was not served in full before the trigger: {failures}")
        elif stuck := [call for call in own_calls if call.ended_at == float("inf")]:
            verdict.add("stuck", f"{len(stuck)} calls of {client} never ended, the first of {stuck[0].began_at:.3f} s")
        elif not before or not after:
            verdict.undecided.append(f"{client} has {len(before)} calls before the trigger, and {len(after)} after it")
        elif failures := _failures(after):
            verdict.add("not served", f"{client} had to be served from {back_at:.3f} s on, but {failures}")
        else:
            _compare_durations(verdict, client, before, after)
    return verdict


def _failures(calls: Sequence[Call]) -> str:
    """Describe the calls that were not served. Return "" if there are none."""
    failed = [call for call in calls if call.outcome != SERVED]
    if not failed:
        return ""
    outcomes = dict(Counter(call.outcome for call in failed))
    last_at = max(call.began_at for call in failed)
    return f"{len(failed)} of {len(calls)} calls failed: {outcomes}; the last began at {last_at:.3f} s"


def _compare_durations(verdict: Verdict, client: str, before: Sequence[Call], after: Sequence[Call]) -> None:
    slowest_s = max(call.ended_at - call.began_at for call in before)
    median_s = median(call.ended_at - call.began_at for call in after)
    if median_s > SLOWER * slowest_s + SLOWER_BY_S:
        text = f"the median call of {client} takes {median_s:.3f} s; the slowest took {slowest_s:.3f} s before"
        verdict.add("slow", text)
