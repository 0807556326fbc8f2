"""Benchmarks of holdfast, many of them comparisons with other libraries.

``python -m bench`` (`make bench`) compares lock libraries. The package ``peers`` lists the libraries, and ``workloads``
measures them. The modules ``report`` and ``targets`` write the results. The same command also runs three smaller
benchmarks: ``kubernetes`` (leader elections), ``server_cost`` and ``leases``.

``bench.placement`` (`make bench-placement`) compares libraries for consistent hashing, with the help of
the ``placement_*`` modules.

``bench.fleet`` (`make bench-fleet`) measures how soon other processes take over from a killed
leader or owner of partitions.

``bench.store`` measures the sharded key-value store. ``bench.soak`` checks that memory and other resources do not
keep growing in a long run.

The modules ``overhead``, ``wakeup``, ``herd`` and ``hooks`` are separate benchmarks, each started by itself.

The benchmarks start their own servers with `holdfast.lab.servers`.
"""
