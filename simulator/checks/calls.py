"""Pairs each call of a history with its end, for the checkers of recipes."""

from typing import NamedTuple

from holdfast.lab.history import Event
from holdfast.model import NEVER_S


class Call(NamedTuple):
    """A ``call`` event, and the event that ended it: its answer, its host's ``killed``, or ``pending`` for none."""

    begin: Event
    end: Event

    @property
    def outcome(self) -> str:
        return str(self.end["what"])

    @property
    def began(self) -> float:
        return float(self.begin["at"])

    @property
    def ended(self) -> float:
        return float(self.end["at"])

    @property
    def settled(self) -> float:
        """The time after which the call has no effect. Without an answer, a request may arrive at any time."""
        return self.ended if self.outcome in ("done", "refused") else NEVER_S


def calls_of(events: list[Event]) -> list[Call]:
    """Return the calls in the order in which they began."""
    calls: dict[str, Call] = {}
    for event in events:
        if event["what"] == "call":
            calls[event["id"]] = Call(event, {"what": "pending", "at": NEVER_S})
        elif event["what"] in ("done", "refused", "unknown"):
            calls[event["id"]] = calls[event["id"]]._replace(end=event)
        elif event["what"] == "killed":
            for id, call in calls.items():
                if call.outcome == "pending" and call.begin["who"] == event["who"]:
                    calls[id] = call._replace(end=event)
    return list(calls.values())
