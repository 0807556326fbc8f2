"""How many CPUs this process may use."""

import contextlib
import math
import os
from pathlib import Path


def usable_cpus(root: Path = Path("/")) -> int:
    """Return the least of the CPU affinity and the quotas, rounded up, of the process's cgroup and those above it."""
    limits = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1]
    with contextlib.suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            # Version 2 of cgroups names no controllers.
            files = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if controllers else ("cpu.max",)
            group = Path(path.lstrip("/"))
            for folder in (group, *group.parents):
                with contextlib.suppress(OSError, ValueError):
                    at = root / "sys/fs/cgroup" / controllers / folder
                    quota, period = map(int, " ".join((at / name).read_text() for name in files).split())
                    if quota > 0:
                        limits.append(math.ceil(quota / period))
    return min(limits)
