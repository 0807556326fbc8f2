"""What the calls of `get_or_fill` in one client know about outages. `fail_open` keeps it up to date."""

import math

from ..protocol.operation_run import TRIAL_EVERY_S

PROBED_TRIAL_EVERY_S = 30.0
"""How often a caller tries a node that the maintenance probes too, in case the maintenance is busy or has stopped."""


class DownNodes:
    """The nodes that one client's fills have found down. All times are monotonic."""

    def __init__(self, *, is_probed: bool) -> None:
        self.down_since: dict[str, float] = {}
        self.tried_at: dict[str, float] = {}
        self.trial_every_s = PROBED_TRIAL_EVERY_S if is_probed else TRIAL_EVERY_S
        self.logged_at = -math.inf
