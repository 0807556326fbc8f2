"""Measure what it costs to renew many leases, and to import holdfast."""

import subprocess
import sys
import time

import holdfast
from holdfast.lab.servers.redis import RedisServer

from ..common import serving


def renewals(url: str, leases: int = 10_000, seconds: float = 20.0) -> str:
    """Measure how much CPU time it takes to keep many leases renewed."""
    hf = holdfast.connect(url)
    held = [hf.lock(f"kept:{number}").acquire() for number in range(leases)]
    time.sleep(6.0)  # wait until every lease has been renewed once
    started, started_cpu = time.perf_counter(), time.process_time()
    time.sleep(seconds)
    share = (time.process_time() - started_cpu) / (time.perf_counter() - started)
    lost = sum(lease.state == "LOST" for lease in held)
    hf.close()
    if lost:
        raise RuntimeError(f"{lost} of {leases} leases were lost, so their renewal was not measured")
    return f"- Renewing {leases:,} leases of 15 s on Redis takes {share:.1%} of a core.\n"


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
    return f"- Python starts in {ours * 1e3:.1f} ms with `import holdfast`, and in {empty * 1e3:.1f} ms without.\n"


def measure() -> str:
    """Return the figures as a Markdown list."""
    with serving(RedisServer) as server:
        return renewals(server.url) + imports()


if __name__ == "__main__":
    print(measure())
