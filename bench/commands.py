"""What the command costs beside its peers, in processor time: ``python -m bench.commands``.

Each pair runs in turn, so that a busy machine slows both alike. Child processes count. Python writes its ``.pyc``
files in a first run, which is not measured.
"""

from __future__ import annotations

import argparse
import os
import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence

HOLDFAST = [sys.executable, "-m", "holdfast"]


def processor_time(command: Sequence[str], lines: int = 0) -> float:
    """Run a command on a new SQLite file with numbered lines as input, and return its seconds of processor time."""
    with tempfile.TemporaryDirectory() as folder:
        environment = {**os.environ, "HOLDFAST_URL": f"sqlite:///{folder}/bench.db"}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        text = "".join(f"{line}\n" for line in range(lines))
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run(command, input=text, text=True, env=environment, capture_output=True, check=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def compare(title: str, ours: Sequence[str], peer: Sequence[str], pairs: int, lines: int = 0) -> None:
    """Print the median times of two commands, and the median and range of their ratios."""
    processor_time(ours, min(lines, 1))
    times = [(processor_time(ours, lines), processor_time(peer, lines)) for _ in range(pairs)]
    ratios = [our_time / peer_time for our_time, peer_time in times]
    our_median, peer_median = map(statistics.median, zip(*times, strict=True))
    print(
        f"{title}: {statistics.median(ratios):.2f} x ({min(ratios):.2f} to {max(ratios):.2f}),"
        f" {our_median:.3f} s beside {peer_median:.3f} s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=int, default=5, help="how often each pair runs")
    parser.add_argument("--items", type=int, default=2000, help="how many commands `each` runs")
    options = parser.parse_args()
    run = [*HOLDFAST, "run", "x", "--", "true"]
    compare("run, beside python -c pass", run, [sys.executable, "-c", "pass"], options.pairs)
    each = [*HOLDFAST, "each", "job", "-j2", "--", "true", "{}"]
    compare("each, beside xargs -P2", each, ["xargs", "-P2", "-n1", "true"], options.pairs, options.items)


if __name__ == "__main__":
    main()
