"""The division of time into periods, and the period for which a call runs. No I/O."""

import math
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any

from ..._util import forks
from ..._util.clock import in_seconds
from ...contract import Capabilities
from ...errors import Misuse, shown
from ...model import LAST_RUN
from .. import cell as cells
from .lengths import PERIOD_NAME_LIMIT

HOUR_S = 3600.0
MONDAY_S = 3 * 86_400
"""Periods count from the Monday before 1970, so that weeks begin on Mondays."""

SLACK_S = 30.0
"""By how much the machines' timers may differ for one tick, by default."""


@dataclass(frozen=True, slots=True)
class Periods:
    """A calendar's division into periods. A ``zone`` of None is the machine's."""

    period_s: float
    slack_s: float
    zone: tzinfo | None
    at_most_once: bool

    def _local_s(self, at: float) -> float:
        """Return the wall time ``at`` as the seconds that the zone's clocks have counted since the first Monday."""
        offset = datetime.fromtimestamp(at, UTC).astimezone(self.zone).utcoffset()
        offset_s = offset.total_seconds() if offset else 0.0
        # An hourly job also runs in the hour that the end of daylight saving time repeats.
        return at + MONDAY_S + (offset_s if self.period_s > HOUR_S else offset_s % HOUR_S)

    def _number(self, at: float) -> int:
        return math.floor(self._local_s(at) / self.period_s)

    def start_of(self, number: int, near: float) -> float:
        """Return when a period begins. ``near`` is a time in it or beside it."""
        guess = near + number * self.period_s - self._local_s(near)
        # Daylight saving time may change in between, and may skip the moment at which the period should begin.
        again = guess + number * self.period_s - self._local_s(guess)
        in_period = [at for at in (guess, again) if self._number(at + 0.001) >= number]
        return round(min(in_period, default=guess), 3)

    def due(self, at: float, last: dict[str, Any] | None) -> int | None:
        """Return the number of the period for which a call at ``at`` runs, or None. ``last`` is the record."""
        number = self._number(at)
        if last is None:
            return number
        if abs(at - last["at"]) < self.slack_s:  # the same tick, perhaps across a boundary
            return None
        # The stored number is of no use if the length of the period has changed since.
        done = last["number"] if last["period_s"] == self.period_s else self._number(last["at"])
        if number > done:
            return number
        # A whole period after the last tick, this is the next one, which has come just before its period.
        is_next = self._local_s(at) - self._local_s(last["at"]) >= self.period_s - self.slack_s
        is_just_before = self._number(at + self.slack_s) > done
        return done + 1 if is_next and is_just_before else None


def periods(
    engine: Capabilities,
    name: str,
    period_s: float | timedelta,
    slack_s: float | None,
    tz: str | tzinfo | None,
    at_most_once: bool,
) -> Periods:
    """Check the options of `Client.once_per`, and return them. Raises `Misuse` or `Unsupported`."""
    cells.check_cell(engine, LAST_RUN + PERIOD_NAME_LIMIT.checked(name))
    period_s = in_seconds(period_s)
    if type(period_s) not in (int, float) or not 0.01 <= period_s <= 366 * 86_400:
        raise Misuse(
            f"the period must be a timedelta or a number of seconds, from 0.01 to a year, not {shown(period_s)}"
        )
    slack_s = min(SLACK_S, period_s / 4) if slack_s is None else slack_s
    if type(slack_s) not in (int, float) or not 0 <= slack_s <= period_s / 2:
        raise Misuse(f"the slack must be from 0 seconds to half of the period, not {shown(slack_s)}")
    zone = tz if tz is None or isinstance(tz, tzinfo) else _zone_named(tz)
    return Periods(period_s, slack_s, zone, at_most_once)


def _zone_named(name: str) -> tzinfo:
    with forks.importing():
        from zoneinfo import ZoneInfo

    try:
        return ZoneInfo(name)
    except LookupError, OSError, TypeError, ValueError:
        raise Misuse(
            f"unknown time zone {shown(name)}: give a name such as Europe/Berlin, or install the package tzdata"
        ) from None
