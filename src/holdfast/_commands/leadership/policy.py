"""When `holdfast lead` stops and restarts its command, and when it gives up."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Literal

from ...errors import Misuse


@dataclass(frozen=True)
class RestartPolicy:
    """The options of `holdfast lead`."""

    on_unsure: Literal["stop", "keep"] = "stop"
    """After a failed renewal, "stop" stops the command at once, and "keep" ``grace_s`` before the lease ends."""
    grace_s: float = 10.0
    """How long the command may run on after SIGTERM. Then it gets SIGKILL."""
    stops_children: bool = False
    """Whether the command's other processes get SIGTERM only after it has ended."""
    ready_timeout_s: float | None = None
    """Restart the command if it does not report READY=1 within this time."""
    watchdog_s: float | None = None
    """Restart the command if it sends no WATCHDOG=1 for this long."""
    restarts: int = 5
    """How many restarts are allowed within ``window_s``. After one more failure, this process resigns."""
    window_s: float = 300.0
    sit_out_s: float = 30.0
    """How long this process then stays out of the election."""
    hold_off_s: float = 0.0
    """How long to wait before the first start if the last leader died, since its command may still be running."""
    once: bool = False
    """Whether to exit with the command's code instead of restarting it. If it had to be stopped, 0 becomes 1."""

    def __post_init__(self) -> None:
        if self.restarts < 0:
            raise Misuse(f"restarts must be 0 or more, not {self.restarts!r}")
        for name in ("grace_s", "window_s", "sit_out_s", "hold_off_s"):
            if not 0 <= getattr(self, name) < math.inf:
                raise Misuse(f"{name} must be 0 seconds or more and finite, not {getattr(self, name)!r}")
        for name in ("ready_timeout_s", "watchdog_s"):
            value = getattr(self, name)
            if value is not None and not 0 < value < math.inf:
                raise Misuse(f"{name} must be above 0 seconds and finite, not {value!r}")
