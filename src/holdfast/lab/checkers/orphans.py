"""Checks that a test left no orphans in a lock's queue: entries that belong to no living process.

At its end, a test records each lock's queue in a ``final`` event whose field ``of`` is "claims". The event's value
lists the entries, as fencing tokens or as objects with a ``token``. Each entry must belong to a current holder, or to a
request that is still waiting.

Entries of a killed process count as orphans, so the test must read the queues after that process's leases have expired.
The check takes constant time per event.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

from ..history import Event
from .holders import Holders, Name, text
from .verdict import Verdict


def check(events: Iterable[Event]) -> Verdict:
    """Check a test's recorded ``events`` for entries that dead processes left behind in a lock's queue."""
    verdict = Verdict("orphans")
    holders = Holders()
    asks: dict[Name, Event] = {}
    # Maps (lock name, fencing token) to the recorded event in which that lock was acquired.
    lives: dict[tuple[Name, int], Event] = {}
    for event in events:
        what = event["what"]
        began, _ = holders.follow(event)
        if began is not None and began.token is not None:
            lives[began.key, began.token] = event
        if what == "ask" and not holders.is_dying(event):
            asks[event["id"]] = event
        elif what in ("own", "gave_up", "lost"):
            asks.pop(event["id"], None)
        elif what == "killed":
            asks = {id: ask for id, ask in asks.items() if ask["who"] != event["who"]}
        elif what == "final" and event.get("of") == "claims":
            key = event["key"]
            owned = Counter(one.token for one in holders.at(key))
            unanswered = sum(ask["key"] == key for ask in asks.values())
            verdict.checked += 1
            for claim in event["value"] or ():
                token = _token(claim)
                if owned[token] > 0:
                    owned[token] -= 1
                elif unanswered:
                    unanswered -= 1
                else:
                    past = [lives[key, token]] if token is not None and (key, token) in lives else []
                    whose = f"{past[0]['who']} held it before" if past else "no process ever held it"
                    verdict.add(
                        "orphan",
                        (
                            f"a claim with token {token} is left in the queue of {text(key)} at the end of "
                            f"the test: {whose}"
                        ),
                        *past,
                        event,
                    )
    return verdict


def _token(claim: Any) -> int | None:
    return claim.get("token") if isinstance(claim, dict) else claim  # pyright: ignore[reportUnknownMemberType, reportUnknownVariableType]
