"""Measure what happens when holdfast's key-value store grows from four nodes to five.

The results include the latency and errors that clients see, and the time and memory needed to move the data.
"""

import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import holdfast
from holdfast import StoreAdmin
from holdfast._runtime.threads import drive
from holdfast._util.numbers import percentile
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.store.data.map import StoreMap
from holdfast.store.maintenance import map_cell

from . import bulk
from .bulk import VALUE, Bulk
from .clients import urls
from .load import LANES, Done, Lane, run

NAME, BEFORE = "grows", 4
QUIET_S = 15.0
MOVER = """\
import atexit, pathlib
from holdfast._commands.cli import main
atexit.register(lambda: print(pathlib.Path("/proc/self/status").read_text()))
main()"""
"""A Python script that runs the `holdfast` command, and prints its own memory statistics on exit.

The benchmark cannot use the child's `ru_maxrss` instead. That value starts at the size of the
parent process, which is large.
"""
BUSY = """\
import sys, time
while True:
    until = time.monotonic() + 0.02
    while time.monotonic() < until:
        pass
    time.sleep(0.02 * (1 / float(sys.argv[1]) - 1))"""
BATCH = 1000


class Growth(NamedTuple):
    """Measurements from adding a node to holdfast's key-value store and moving data to it.

    ``planned`` is how many records needed copying, and ``copied`` is how many were copied. ``mover_bytes`` is the peak
    memory of the process that moved them.

    ``failed`` counts the client calls that raised an error during the move. ``wrong`` counts those that found a value
    stale, missing or incorrect.

    ``bulk`` has the timings for filling the store from a Redis server beforehand, or is None if it was filled directly.
    """

    keys: int
    planned: int
    copied: int
    took_s: float
    mover_bytes: int
    quiet_p99_s: float
    moving_p99_s: float
    failed: int
    wrong: int
    bulk: Bulk | None
    busy_p99_s: float = 0.0
    """The p99 beside a process that only computes for the mover's share of the time: what sharing the cores costs."""


def measure(keys: int, *, loaded: bool, quiet_s: float = QUIET_S, effort: float = 0.5, busy_s: float = 0.0) -> Growth:
    """Fill a store with ``keys`` keys, add a node, and measure the time and memory needed to move data to it.

    With ``loaded=True``, threads read and write during the move, and their latency is measured. Otherwise, the store is
    filled by an import from Redis, and that import is timed too.
    """
    with tempfile.TemporaryDirectory() as folder, QuorumServers(Path(folder)) as servers:
        engine, nodes = f"sqlite:///{folder}/cell.db", urls(servers.servers)
        first = dict(list(nodes.items())[:BEFORE])
        (new,) = nodes.keys() - first.keys()
        with holdfast.connect(engine) as hf:
            admin = StoreAdmin.create(hf, NAME, first)
            with holdfast.ShardedStore(hf, name=NAME) as store:
                lanes = [Lane(store, number, keeps=True) for number in range(LANES if loaded else 0)]
                names = [f"k:{number}" for number in range(keys)]
                imported = None if loaded else bulk.measure(store, names)
                for start in range(0, keys if loaded else 0, BATCH):
                    store.set_many(dict.fromkeys(names[start : start + BATCH], VALUE))
                for lane in lanes:
                    lane.fill()
                    names += lane.keys
                planned = _copies(admin.plan(add={new: nodes[new]}).before, names, {**first, new: nodes[new]})
                quiet = run(lanes, quiet_s)
                busy = _beside_busy_process(lanes, busy_s, effort) if busy_s else []
                ended = threading.Event()
                moving: list[Done] = []
                load = threading.Thread(target=lambda: moving.extend(run(lanes, 3600, until=ended.is_set)))
                load.start()
                try:
                    took_s, mover_bytes = _moved(engine, f"{new}={nodes[new]}", effort)
                finally:
                    ended.set()
                    load.join()
                progress = drive(map_cell.progress(hf.session, NAME))
                assert progress is not None
    return Growth(
        len(names), planned, progress.copies, took_s, mover_bytes, _p99(quiet), _p99(moving),
        sum(bool(one.trouble) for one in moving), sum(bool(one.wrong) for one in moving), imported,
        _p99(busy) if busy else 0.0,
    )  # fmt: skip


def _beside_busy_process(lanes: Sequence[Lane], seconds: float, effort: float) -> list[Done]:
    with subprocess.Popen([sys.executable, "-c", BUSY, str(effort)]) as busy:
        try:
            return run(lanes, seconds)
        finally:
            busy.kill()


def _moved(engine: str, node: str, effort: float) -> tuple[float, int]:
    """Add a node by running `holdfast store apply`. Return that command's run time in seconds and peak memory in bytes.

    ``effort`` is the fraction of its time that the command may spend copying data.
    """
    began = time.monotonic()
    command = ["store", "apply", NAME, "--engine", engine, "--add", node, "--effort", str(effort)]
    mover = subprocess.run([sys.executable, "-c", MOVER, *command], capture_output=True, text=True, check=False)
    took_s = time.monotonic() - began
    if mover.returncode:
        raise RuntimeError(f"holdfast {' '.join(command)}: {mover.stderr}")
    return took_s, int(mover.stdout.partition("VmHWM:")[2].split()[0]) * 1024


def _copies(map: StoreMap, names: Sequence[str], after: dict[str, str]) -> int:
    """Return how many record copies are needed when a store's set of nodes changes.

    ``map`` is the store's current layout, and ``names`` are its keys. ``after`` maps the names of all nodes after the
    change to their URLs. A key counts once for each node that must newly store it.
    """
    changed = StoreMap.static(after, name=map.name, partitions=map.partitions)
    joining = [
        len(set(changed.sets(partition)[0]).difference(map.sets(partition)[0])) for partition in range(map.partitions)
    ]
    return sum(joining[map.partition(name)] for name in names)


def _p99(done: Sequence[Done]) -> float:
    return percentile([one.took_s for one in done], 0.99)
