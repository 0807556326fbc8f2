"""The restart policy of `holdfast lead`. It decides when the user's program is restarted after it
ends, and when to give up.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Literal

from ..errors import Misuse


@dataclass(frozen=True)
class RestartPolicy:
    """The settings for starting, supervising and restarting the program that `holdfast lead` runs on the elected
    leader. All times are in seconds.
    """

    on_unsure: Literal["stop", "keep"] = "stop"
    """What to do with the user's program when the leader fails to renew its lease.

    "stop" stops the program at once. "keep" lets it run on, and stops it only when the lease is about
    ``grace_s`` seconds from expiring.
    """
    grace_s: float = 10.0
    """How long the command may run on after SIGTERM. Then it gets SIGKILL."""
    ready_timeout_s: float | None = None
    """Restart the command if it does not report READY=1 within this time."""
    watchdog_s: float | None = None
    """The longest time allowed between two heartbeats of the user's program, in seconds. After that, the program is
    restarted. A heartbeat is the message WATCHDOG=1 of systemd's sd_notify protocol.
    """
    restarts: int = 5
    """How many times a failed program may be restarted within ``window_s`` seconds. If it fails once more, this process
    resigns as the leader, so that another machine can take over.
    """
    window_s: float = 300.0
    sit_out_s: float = 30.0
    """How many seconds this process stays out of the election after the user's program has failed too many times."""
    hold_off_s: float = 0.0
    """How long to wait before the first start if the last leader died, since its command may still be running."""
    once: bool = False
    """Whether to run the user's program only once. `holdfast lead` then exits with the program's exit code.

    If `holdfast lead` had to stop the program, the work may be unfinished. An exit code of 0 is then changed to 1.
    """

    def __post_init__(self) -> None:
        if self.on_unsure not in ("stop", "keep"):
            raise Misuse(f"on_unsure must be 'stop' or 'keep', not {self.on_unsure!r}")
        if self.restarts < 0:
            raise Misuse(f"restarts must be 0 or more, not {self.restarts!r}")
        for name in ("grace_s", "window_s", "sit_out_s", "hold_off_s"):
            if not 0 <= getattr(self, name) < math.inf:
                raise Misuse(f"{name} must be 0 seconds or more and finite, not {getattr(self, name)!r}")
        for name in ("ready_timeout_s", "watchdog_s"):
            value = getattr(self, name)
            if value is not None and not 0 < value < math.inf:
                raise Misuse(f"{name} must be above 0 seconds and finite, not {value!r}")
