"""The checks of a run, besides `holdfast.lab.checkers.admission`."""

from collections.abc import Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

from .clients import TTL_S

PROOF_S = 4.5
"""How long after a plain promotion a free lock may be unavailable. The sentinels may take over three seconds."""


def check_lost_writes(events: Sequence[Event]) -> Verdict:
    """Check that no holder misses an earlier holder's confirmed write, unless it has waited out the recovery delay."""
    verdict = Verdict("lost writes")
    owned_at = {event["id"]: event["at"] for event in events if event["what"] == "own"}
    promotions = [event["at"] for event in events if event["what"] == "promoted"]
    writes = [event for event in events if event["what"] == "written"]
    for read in (event for event in events if event["what"] == "read"):
        for write in writes:
            written_under, read_under = owned_at[write["id"]], owned_at[read["id"]]
            if write["key"] != read["key"] or written_under >= read_under:
                continue
            verdict.checked += 1
            has_waited = any(written_under < at <= read_under - TTL_S for at in promotions)
            if write["id"] not in read["ids"] and not has_waited:
                verdict.add("no delay", f"{read['id']} misses the write of {write['id']}", write, read)
    return verdict


def check_service(events: Sequence[Event]) -> Verdict:
    """Check that each job which is "due" has its lock in time."""
    verdict = Verdict("service")
    owned_at = {event["id"]: event["at"] for event in events if event["what"] == "own"}
    for due in (event for event in events if event["what"] == "due"):
        verdict.checked += 1
        if due["id"] not in owned_at or owned_at[due["id"]] > due["at"] + due["within_s"]:
            verdict.add("late", f"{due['id']} has not got a free lock within {due['within_s']} s", due)
    return verdict
