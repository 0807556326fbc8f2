"""Estimates how much of the engine's time the console's polls take, and how often the engine can afford them.

Only the time to a reply can be measured. It includes the network, retries and other work on this machine, and none of
those may put off a poll.
"""

from collections import defaultdict, deque

from ..status.follow import BUSY_SHARE

SHARE = 0.01
"""The fraction of the engine's time that the console may use."""

PART_SHARE = 0.003
"""The part of `SHARE` for each of these: reading elections, groups and partitions; reading visible locks; listing
names. The rest is spent on the other locks.
"""

LONGEST_REST_S = 2.0
"""What the page shows is read at least this often, as long as that takes at most `BUSY_SHARE` of the engine's time."""

REMEMBERED = 10
ENOUGH = 5
"""How many timings are kept for each kind of request, and how many it takes to trust one above `USUAL_S`."""

USUAL_S = 40e-6
"""The engine's usual time for a request."""

SLOW_S = 100e-6
"""Up to this much of a request's time counts as the engine's, even if the network could explain it."""

MOST_TRIPS = 3
"""How many round trips one request may take, as when a listing finds names and then counts their claims."""


class Pacing:
    """The recent timings of each kind of poll, and the time that they leave for the sweep through all locks."""

    def __init__(self) -> None:
        self.sweep_at = 0.0
        """When the next batch of the sweep is due."""
        self.is_filling = True
        """Whether the sweep has yet to read every lock once. Until then it hurries, and no other poll puts it off."""
        self._took_s: dict[str, deque[float]] = defaultdict(lambda: deque(maxlen=REMEMBERED))

    @property
    def round_trip_s(self) -> float:
        return min(self._took_s["ping"], default=0.0)

    def start_over(self) -> None:
        self.sweep_at = 0.0
        self.is_filling = True

    def note(self, kind: str, took_s: float, count: int = 1) -> None:
        """Note the time of ``count`` requests that have succeeded. The kind "ping" measures the round trip."""
        self._took_s[kind].append(took_s / max(1, count))

    def fastest_s(self, kind: str, enough: int = ENOUGH) -> float:
        """Return the time of a request that nothing delays. Fewer than ``enough`` timings may all have been delayed."""
        took_s = self._took_s[kind]
        return min(took_s) if len(took_s) >= enough else min([*took_s, USUAL_S])

    def cost_s(self, kind: str, count: int) -> float:
        """Estimate the engine's time for ``count`` requests."""
        took_s = self.fastest_s(kind)
        return count * max(took_s - MOST_TRIPS * self.round_trip_s, min(took_s, SLOW_S))

    def least_rest_s(self, kind: str, count: int) -> float:
        """Return the interval at which ``count`` requests leave the console itself enough time for its other polls."""
        return count * self.fastest_s(kind) / BUSY_SHARE

    def plan_visible(self, kind: str, count: int, began: float) -> float:
        """Charge a poll of what the page shows, and return how long after ``began`` the next one may begin."""
        cost_s = self.cost_s(kind, count)
        rest_s = max(min(cost_s / PART_SHARE, LONGEST_REST_S), cost_s / BUSY_SHARE)
        self.charge_part(cost_s, began, rest_s)
        return rest_s

    def charge_part(self, cost_s: float, began: float, rest_s: float) -> None:
        """Put off the sweep for a poll that is repeated after ``rest_s``."""
        if not self.is_filling:
            # Charged in full, a poll that exceeds its share would stop the sweep for good.
            self.sweep_at = max(self.sweep_at, began) + min(cost_s, rest_s * PART_SHARE) / SHARE

    def charge_sweep(self, count: int, began: float) -> None:
        """Put off the sweep for its own batch of ``count`` locks."""
        cost_s = self.cost_s("look", count)
        due = began + cost_s / BUSY_SHARE if self.is_filling else max(self.sweep_at, began) + cost_s / SHARE
        self.sweep_at = max(due, began + self.least_rest_s("look", count))
