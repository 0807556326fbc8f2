"""What macOS tells only through its programs, where Linux has files in /proc.

This file is imported with the engine, since a first lock may be taken in a signal handler, where an import can fail.
"""

from __future__ import annotations

import os
import re
import subprocess

from ...errors import Unsupported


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


def _output(*command: str) -> str:
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    except OSError:  # a sandbox may forbid programs
        return ""
    return os.fsdecode(done.stdout)
