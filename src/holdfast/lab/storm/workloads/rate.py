"""A workload with a rate limit. Its permits are never released, so no signal tells a waiter that its turn has come."""

from typing import override

from ....contract import Capabilities
from ....core import rate_limit
from ....errors import HoldfastError, Unsupported
from ....sync import Client
from .base import WAIT_S, Workload

NAME = "calls"
CALLS = 6
KEY = f"semaphore:rate:{NAME}"
TTLS = 9
PERIOD_S = 18.0
"""The period is this many leases of the storm, but no more than `PERIOD_S` unless one lease is. A waiter that looks
only when it renews its claim is then late by more than the checker allows.
"""


class RateLimits(Workload):
    """Members that want more calls than a rate limit allows. A call is recorded as a permit, held for the period."""

    name = "rate"
    title = f"wait for a rate limit of {CALLS} calls in a period"
    checkers = ("admission", "fairness", "agreement")
    turnstiles = ()
    also_watched = (KEY,)
    capacities = {KEY: CALLS}  # noqa: RUF012
    waits_long = True

    @classmethod
    @override
    def lacks(cls, capabilities: Capabilities) -> str:
        try:
            rate_limit.rules(capabilities, NAME, CALLS, max(PERIOD_S, capabilities.min_ttl_s))
        except Unsupported:
            return "rate limits"
        return ""

    @classmethod
    @override
    def period_s(cls, ttl_s: float) -> float:
        return min(TTLS * ttl_s, max(PERIOD_S, ttl_s))

    @override
    def prepare(self, client: Client) -> None:
        self.limit = client.rate_limit(NAME, CALLS, self.period_s(self.member.ttl_s))

    @override
    def turn(self) -> None:
        # The pause lets the permits expire at different times, and at any time between two renewals of a waiter.
        self.member.pause(self.period_s(self.member.ttl_s) / 3)
        self.recorder.ask(KEY)
        try:
            self.limit.wait(WAIT_S)
        except HoldfastError as trouble:
            self.recorder.gave_up(KEY, type(trouble).__name__)
