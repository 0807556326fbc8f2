"""A clock that all processes on this machine share, and an id that changes at every reboot.

The SQLite engine stores the expiry times of leases as readings of this clock. The clock must therefore keep running
while the machine is suspended. A reboot resets the clock: see `file.prepare_tables`.

A container with its own time namespace has a different clock. Such containers are rare, and must not share a SQLite
file with other containers.
"""

import functools
import sys
from pathlib import Path

from ..._util import clock
from ..._util.shortages import raise_if_shortage
from ...errors import Unsupported

if sys.platform == "darwin":
    from . import macos

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

now = clock.now if sys.platform in ("linux", "darwin") else clock.wall
"""The seconds since this machine started, including the time during which it was suspended.

On other systems than these two, only the wall clock is guaranteed to be the same in all processes.
"""


@functools.cache
def boot_id() -> str:
    """Return an id that changes whenever this machine starts. It is constant except on Linux and macOS.

    Some containers have an id of their own, so another id does not prove a reboot.
    """
    if sys.platform == "linux":
        try:
            return BOOT_ID.read_text().strip()
        except OSError as error:
            raise_if_shortage(error)
            raise Unsupported(f"{BOOT_ID} cannot be read, so holdfast cannot notice a reboot: mount /proc") from error
    if sys.platform == "darwin":
        return macos.boot_id()
    return "wall clock"
