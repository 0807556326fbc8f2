"""When `holdfast lead` stops and restarts its command, and when it gives up."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True)
class RestartPolicy:
    """The options of `holdfast lead`."""

    on_unsure: Literal["stop", "keep"] = "stop"
    """After a failed renewal, "stop" stops the command at once, and "keep" as late as its grace allows."""
    grace_s: float = 10.0
    """How long the command may run on after SIGTERM. Then it gets SIGKILL."""
    keeps_full_grace: bool = False
    """Whether an outage must leave the command all of ``grace_s``. Otherwise it leaves at most a third of the TTL."""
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
