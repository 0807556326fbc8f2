"""Runs of the simulator that once showed a fault. They are saved whole, since a change of the drawing changes seeds."""

from pathlib import Path

from simulator.plan import Plan


def saved_plan(protocol: str, seed: int) -> Plan:
    """Return a plan of `saved_plans.jsonl`, which has one `Plan.dump` on each line."""
    plans = map(Plan.load, Path(__file__).with_suffix(".jsonl").read_text().splitlines())
    return next(plan for plan in plans if (plan.protocol, plan.seed) == (protocol, seed))
