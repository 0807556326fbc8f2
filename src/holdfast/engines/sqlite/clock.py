"""The clock that all processes of this machine share, and the id of the boot at which it started.

The ends of leases are stored as times of this clock. So it has to go on while the machine is suspended, and stored
times are invalid after a reboot. A container with its own time namespace, which is rare, has another clock, and must
not share a file with other containers.
"""

from __future__ import annotations

import functools
import sys
import time
from pathlib import Path

from ...clock import wall
from ...errors import Unsupported

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

if sys.platform == "linux":

    def now() -> float:
        """Return the seconds since this machine started, including the time during which it was suspended."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)

elif sys.platform == "darwin":  # on macOS, CLOCK_MONOTONIC does not stop while the machine sleeps

    def now() -> float:
        """Return the seconds since this machine started, including the time during which it was suspended."""
        return time.clock_gettime(time.CLOCK_MONOTONIC)

else:
    # On systems other than Linux and macOS, only the wall clock is guaranteed to be the same in all processes.
    now = wall


@functools.cache
def boot_id() -> str:
    """Return an id that changes whenever this machine starts."""
    # On other systems than Linux and macOS it is constant.
    if sys.platform == "linux":
        try:
            return BOOT_ID.read_text().strip()
        except OSError as error:
            raise Unsupported(f"{BOOT_ID} cannot be read, so holdfast cannot notice a reboot: mount /proc") from error
    if sys.platform == "darwin":
        import subprocess

        command = ["/usr/sbin/sysctl", "-n", "kern.bootsessionuuid"]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()
    return "wall clock"
