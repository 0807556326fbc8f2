"""What macOS tells only through its programs, where Linux has files in /proc, and how it syncs a file.

This file is imported with the engine, since a first lock may be taken in a signal handler, where an import can fail.
"""

import os
import re
import subprocess
import sys

from ...errors import Unsupported

if sys.platform != "win32":
    import fcntl

F_FULLFSYNC = 51
"""The number of that command. Python names it only on macOS."""


def boot_id() -> str:
    """Return an id that changes whenever this machine starts. Raises `Unsupported` if it cannot be read."""
    found = _output("/usr/sbin/sysctl", "-n", "kern.bootsessionuuid").strip()
    if not found:
        raise Unsupported(
            "`/usr/sbin/sysctl -n kern.bootsessionuuid` has failed, so holdfast cannot notice a reboot: allow this "
            "process to run that command"
        )
    return found


def mounts() -> list[tuple[str, str]]:
    """Return each mount point with the type of its file system, or nothing if they cannot be listed."""
    return re.findall(r" on (.+) \(([^,)]+)", _output("/sbin/mount"))


def sync_to_drive(descriptor: int) -> None:
    """Sync a file. A plain fsync would leave the data in the drive's cache. Raises `OSError`."""
    try:
        fcntl.fcntl(descriptor, F_FULLFSYNC)
    except OSError:  # not every file system has the command
        os.fsync(descriptor)


def _output(*command: str) -> str:
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    except OSError:  # a sandbox may forbid programs
        return ""
    return os.fsdecode(done.stdout)
