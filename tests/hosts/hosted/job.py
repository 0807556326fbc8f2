"""The application that every host runs. It uses locks at import, and then does the jobs that a test sends.

The other files in this folder connect it to their hosts. It runs in the test's folder, where it writes its notes.
"""

import contextlib
import json
import os
import time
from pathlib import Path

import holdfast

hf = holdfast.connect()
with hf.lock("warm-up"):
    pass
# The importing process keeps this one for as long as it lives.
kept = None if "KEEP_NOTHING" in os.environ else hf.lock(f"kept:{os.getpid()}", ttl_s=9.0).acquire()


def note(event, name="", **details):
    """Append one line with a single write, so that the order of the lines is the order of the events."""
    with Path("notes").open("ab", buffering=0) as notes:
        notes.write(json.dumps({"event": event, "job": name, "pid": os.getpid(), **details}).encode() + b"\n")


@contextlib.contextmanager
def noting_the_end(name):
    try:
        yield
    except BaseException as error:
        note("end", name, error=type(error).__name__)
        raise
    note("end", name, error=None)


@contextlib.contextmanager
def inside(name, lease):
    note("enter", name, token=lease.token, kept=kept and kept.state)
    try:
        yield
    finally:
        note("exit", name)


def is_stalled(name):
    return Path(f"stall-{name}").exists()


def work(name, lease, client=hf):
    with inside(name, lease):
        cell = client.cell(lease.name).open(lease)
        while is_stalled(name):
            time.sleep(0.05)
        cell.put(b"%d" % (int(cell.value or 0) + 1))


def run(name, lock, ttl_s):
    with noting_the_end(name), hf.lock(lock, ttl_s=float(ttl_s)) as lease:
        work(name, lease)


if kept:
    note("keep")
