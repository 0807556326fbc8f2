"""Measure what it costs to add a fifth node to a store, for its users and for the process that moves the data."""

from __future__ import annotations

import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import holdfast
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.numbers import percentile
from holdfast.runtimes.threads import drive
from holdfast.store.admin import StoreAdmin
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
from holdfast.cli import main
atexit.register(lambda: print(pathlib.Path("/proc/self/status").read_text()))
main()"""
"""Runs the command `holdfast`, and prints the memory statistics of its process at the end.

`ru_maxrss` of a child process cannot be used, since it starts with the size of this process, which is large.
"""
BATCH = 1000


class Growth(NamedTuple):
    """What it took to add a node to a store.

    ``planned`` and ``copied`` count records, and ``mover_bytes`` is the most memory that the move used. ``failed`` and
    ``wrong`` count operations during the move. ``bulk`` is the result of the import, if the store was filled by one.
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


def measure(keys: int, *, loaded: bool, quiet_s: float = QUIET_S, effort: float = 0.5) -> Growth:
    """Fill a store with ``keys`` keys, add a node, and return the results.

    If ``loaded``, clients are busy meanwhile. Otherwise the store is filled by an import, which is measured as well.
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
    )  # fmt: skip


def _moved(engine: str, node: str, effort: float) -> tuple[float, int]:
    """Add a node with the command `holdfast store apply`. Return the seconds and the bytes of memory that it took."""
    began = time.monotonic()
    command = ["store", "apply", NAME, "--engine", engine, "--add", node, "--effort", str(effort)]
    mover = subprocess.run([sys.executable, "-c", MOVER, *command], capture_output=True, text=True, check=False)
    took_s = time.monotonic() - began
    if mover.returncode:
        raise RuntimeError(f"holdfast {' '.join(command)}: {mover.stderr}")
    return took_s, int(mover.stdout.partition("VmHWM:")[2].split()[0]) * 1024


def _copies(map: StoreMap, names: Sequence[str], after: dict[str, str]) -> int:
    """Return how many records have to be copied to a node that does not have them."""
    changed = StoreMap.static(after, name=map.name, partitions=map.partitions)
    joining = [
        len(set(changed.sets(partition)[0]).difference(map.sets(partition)[0])) for partition in range(map.partitions)
    ]
    return sum(joining[map.partition(name)] for name in names)


def _p99(done: Sequence[Done]) -> float:
    return percentile([one.took_s for one in done], 0.99)
