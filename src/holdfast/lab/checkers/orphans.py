"""Checks that a test left no orphans in a lock's queue: entries that belong to no living process.

At its end, a test records each lock's queue in a ``final`` event whose field ``of`` is "claims". The event's value
lists the entries, as fencing tokens or as objects with a ``token``. Each entry must belong to a current holder, or to a
request that is still waiting.

Entries of a killed process count as orphans, so the test must read the queues after that process's leases have expired.
The check takes constant time per event.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from ..history import Event
from .holders import Holders, Name, text
from .verdict import Verdict


class _Claims:
    """Who holds each lock, who has asked for one, and who had each token."""

    def __init__(self) -> None:
        self._holders = Holders()
        self._unanswered: dict[Name, Event] = {}
        self._owns: dict[tuple[Name, int | None], Event] = {}

    def follow(self, event: Event) -> None:
        what = event["what"]
        began, _ = self._holders.follow(event)
        if began is not None and began.token is not None:
            self._owns[began.key, began.token] = event
        if what == "ask" and not self._holders.is_dying(event):
            self._unanswered[event["id"]] = event
        elif what in ("own", "gave_up", "lost"):
            self._unanswered.pop(event["id"], None)
        elif what == "killed":
            self._unanswered = {id: ask for id, ask in self._unanswered.items() if ask["who"] != event["who"]}

    def judge(self, final: Event, verdict: Verdict) -> None:
        """Report each claim in the ``final`` queue that neither a holder nor an unanswered request explains."""
        verdict.checked += 1
        key = final["key"]
        held_tokens = Counter(holding.token for holding in self._holders.at(key))
        # A waiter's token is not recorded, so each unanswered request explains any one claim.
        waiters = sum(ask["key"] == key for ask in self._unanswered.values())
        for token in map(_token, final["value"] or ()):
            if held_tokens[token] > 0:
                held_tokens[token] -= 1
            elif waiters:
                waiters -= 1
            else:
                self._report(token, final, verdict)

    def _report(self, token: int | None, final: Event, verdict: Verdict) -> None:
        key = final["key"]
        found = f"a claim with token {token} is left in the queue of {text(key)} at the end of the test"
        own = self._owns.get((key, token))
        if own is None:
            verdict.add("orphan", f"{found}: no process ever held it", final)
        else:
            verdict.add("orphan", f"{found}: {own['who']} held it before", own, final)


def check(events: Iterable[Event]) -> Verdict:
    """Check a test's recorded ``events`` for entries that dead processes left behind in a lock's queue."""
    verdict = Verdict("orphans")
    claims = _Claims()
    for event in events:
        claims.follow(event)
        if event["what"] == "final" and event.get("of") == "claims":
            claims.judge(event, verdict)
    return verdict


def _token(claim: Any) -> int | None:
    return claim.get("token") if isinstance(claim, dict) else claim  # pyright: ignore[reportUnknownMemberType, reportUnknownVariableType]
