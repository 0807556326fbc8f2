"""Benchmarks of holdfast, many of them comparisons with other libraries.

The benches that write docs/measured run and save their `parts` one by one, print all tables and `aims`, and put a few
of the figures into the `pages`.

``python -m bench`` (`make bench`) compares lock libraries. ``peers`` lists them, ``workloads`` measures them, and
``report``, ``targets`` and ``lock_page`` show the results. It also runs ``server_cost``, ``kubernetes`` (elections),
``waiting``, ``leases`` and ``commands``.

``bench.placement`` (`make bench-placement`) compares libraries for consistent hashing, with the help of
the ``placement_*`` modules.

``bench.fleet`` (`make bench-fleet`) measures how soon other processes take over from a killed
leader or owner of partitions.

``bench.rush`` (`make bench-rush`) measures locks under more callers than they can serve.

``bench.store`` measures the sharded key-value store. ``bench.soak`` checks that memory and other resources do not
keep growing in a long run.

The modules ``overhead``, ``wakeup``, ``herd`` and ``hooks`` are separate benchmarks, each started by itself.

The benchmarks start their own servers with `holdfast.lab.servers`.
"""
