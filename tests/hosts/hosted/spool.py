"""A queue of files, for the hosts that have no queue or socket of their own."""

import json
import time
from pathlib import Path


def jobs():
    """Yield the jobs that no other process has taken, until the test says stop."""
    while not Path("stop").exists():
        for path in sorted(Path().glob("*.job")):
            try:
                taken = path.rename(path.with_suffix(".taken"))
            except FileNotFoundError:
                continue
            yield json.loads(taken.read_text())
        time.sleep(0.05)
