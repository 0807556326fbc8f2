"""Benchmarks. They start the servers of `holdfast.lab.servers`; `herd` uses helpers of the tests.

``python -m bench`` (`make bench`) compares locks: ``peers`` lists the libraries, ``workloads`` runs them, ``report``
and ``targets`` write the results. It includes ``kubernetes`` (elections), ``server_cost`` and ``leases``.

``bench.placement`` (`make bench-placement`) and ``placement_*`` compare consistent
hashing. ``bench.fleet`` (`make bench-fleet`) measures elections and partitions with member processes, ``bench.store`` a
sharded store, and ``bench.soak`` what grows during long work. ``overhead``, ``wakeup``, ``herd`` and ``hooks`` are run
on their own.
"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "tests"))
