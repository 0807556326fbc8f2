"""Measure what it costs to renew many leases, and how soon a waiter gets the lock after its holder's death."""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import holdfast
from holdfast._commands.choose.takeover import takeover_s
from holdfast._util.numbers import percentile
from holdfast.lab.servers.redis import RedisServer

from .common import serving

DEATHS = 15


def renewals(url: str, leases: int = 10_000, seconds: float = 20.0) -> str:
    """Measure how much CPU time it takes to keep many leases renewed."""
    hf = holdfast.connect(url)
    held = [hf.lock(f"kept:{number}").acquire() for number in range(leases)]
    time.sleep(6.0)  # wait until every lease has been renewed once
    started, started_cpu = time.perf_counter(), time.process_time()
    time.sleep(seconds)
    share = (time.process_time() - started_cpu) / (time.perf_counter() - started)
    states = {lease.state for lease in held}
    hf.close()
    return f"- {leases} leases of 15 s kept on Redis: {share:.1%} of a core (states: {', '.join(sorted(states))})\n"


def imports() -> str:
    """Measure how long ``import holdfast`` takes."""

    def best(code: str) -> float:
        times = []
        for _ in range(20):
            started = time.perf_counter()
            subprocess.run([sys.executable, "-c", code], check=True)
            times.append(time.perf_counter() - started)
        return min(times)

    empty, ours = best("pass"), best("import holdfast")
    ratio = ours / empty
    return f"- `import holdfast`: {ours * 1e3:.1f} ms beside an empty Python's {empty * 1e3:.1f} ms ({ratio:.2f} ×)\n"


def main() -> str:
    lines = ["## Leases\n\n"]
    with serving(RedisServer) as server:
        lines.append(renewals(server.url))
    with tempfile.TemporaryDirectory() as folder:
        found = [takeover_s(f"sqlite:///{Path(folder) / 'hf.db'}") * 1e3 for _ in range(DEATHS)]
        lines.append(
            f"- SQLite, from a holder's SIGKILL to the waiter's holding: median {statistics.median(found):.2f} ms, "
            f"p90 {percentile(found, 0.9):.2f} ms (n = {DEATHS})\n"
        )
    lines.append(imports())
    return "".join(lines)


if __name__ == "__main__":
    print(main())
