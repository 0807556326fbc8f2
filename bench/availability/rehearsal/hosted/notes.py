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
    """Note a second holder, in any host. The kernel is the witness, since it also knows when a holder has died."""
    with Path("..", f"witness-{name}").open("a") as witness:
        try:
            fcntl.flock(witness, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            note("second holder", name=name)
        yield
