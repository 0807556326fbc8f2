"""What the hosted programs tell the rehearsal, in the file ``notes`` of their host's folder."""

import contextlib
import fcntl
import json
import os
import time
from pathlib import Path


def note(event, **details):
    with Path("notes").open("a") as notes:
        notes.write(json.dumps({"event": event, "at": time.monotonic(), "pid": os.getpid(), **details}) + "\n")


@contextlib.contextmanager
def alone_in(name):
    """Note a second holder, in any host. A file lock detects it, since the kernel also knows when a holder has died."""
    with Path("..", f"holder-{name}").open("a") as lock_file:
        try:
            fcntl.flock(lock_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            note("second holder", name=name)
        yield
