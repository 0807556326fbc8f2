"""Track which process holds what, event by event. Several checkers use this state."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ..history import Event

Name = str | int


def capacities(start: Event) -> Mapping[Name, int] | int:
    """Return how many processes may hold each lock of a test at once: one number for all locks, or a mapping by name.

    ``start`` is the first event in the test's log, and contains the test's settings.
    """
    return start.get("capacity") or 1


def capacity(of: Mapping[Name, int] | int, key: Name) -> int:
    """Return how many processes may hold the lock ``key`` at the same time.

    The argument ``of`` is either one limit for all locks, or a mapping from each lock to its limit. A lock that is not
    in the mapping has a limit of 1.
    """
    if isinstance(of, int):
        return of
    return of.get(key, of.get(str(key), 1))


@dataclass(eq=False, slots=True)
class Holding:
    """One acquisition of a lock by a process, as recorded in a test's event log. It lasts for as long as the process
    believes that it holds the lock.
    """

    own: Event
    id: Name
    key: Name
    who: str
    weight: int
    token: int | None


class Holders:
    """Replays a test's event log, and tracks which process holds which lock."""

    # A process counts as holding a lock from its recorded `own` event until its `lost` or `left`
    # event, or until it is killed.

    def __init__(self) -> None:
        self.by_key: dict[Name, dict[Name, Holding]] = {}
        self._by_id: dict[Name, Holding] = {}
        self._by_who: dict[str, dict[Name, Holding]] = {}
        # The weight of each claim, by id.
        self._weights: dict[Name, int] = {}
        # The claims whose `lost` came before their `own`.
        self._lost_early: set[Name] = set()
        self._dying_until: dict[str, float] = {}

    def follow(self, event: Event) -> tuple[Holding | None, list[Holding]]:
        """Update which process holds which lock, according to the next ``event`` in a test's log.

        Return a pair: the new holder or None, and a list of the holders that have just lost or released their locks.
        """
        what = event["what"]
        if what == "own":
            return self._begin(event), []
        if what in ("lost", "left"):
            holding = self._by_id.get(event["id"])
            if holding is not None:
                return None, [self._end(holding)]
            if what == "lost":
                self._lost_early.add(event["id"])
        elif what == "ask":
            if (weight := event.get("weight")) is not None:
                self._weights[event["id"]] = weight
        elif what == "gave_up":
            self._weights.pop(event["id"], None)
        elif what == "killed":
            self._dying_until[event["who"]] = event.get("until") or event["at"]
            return None, [self._end(holding) for holding in list(self._by_who.get(event["who"], {}).values())]
        return None, []

    def is_dying(self, event: Event) -> bool:
        """Return whether a process wrote ``event`` while it was being killed, so that nothing will follow from it."""
        return bool(event["at"] <= self._dying_until.get(event["who"], -1.0))

    def _begin(self, own: Event) -> Holding | None:
        id = own["id"]
        who = own["who"]
        weight = own.get("weight")
        asked = self._weights.pop(id, 1)
        if id in self._lost_early:
            # The news that the lock was granted came too late: the lease had already ended. So the process
            # does not count as a holder.
            self._lost_early.discard(id)
            return None
        if self.is_dying(own) or id in self._by_id:
            return None
        weight = asked if weight is None else weight
        holding = Holding(own=own, id=id, key=own["key"], who=who, weight=weight, token=own.get("token"))
        self._by_id[id] = holding
        self._by_who.setdefault(who, {})[id] = holding
        self.by_key.setdefault(holding.key, {})[id] = holding
        return holding

    def _end(self, holding: Holding) -> Holding:
        del self._by_id[holding.id]
        del self._by_who[holding.who][holding.id]
        del self.by_key[holding.key][holding.id]
        return holding

    def at(self, key: Name) -> list[Holding]:
        """Return who holds the lock ``key`` at the current point in the replay of a test's event log."""
        return list(self.by_key.get(key, {}).values())

    def all(self) -> list[Holding]:
        """Return the holders of all locks at the current point in the replay of a test's event log."""
        return list(self._by_id.values())


def text(value: Any) -> str:
    """Return a key or value as text for a message, with quotes around strings."""
    return repr(value) if isinstance(value, str) else str(value)
