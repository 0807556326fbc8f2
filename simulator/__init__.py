"""A simulator that tests holdfast's locks and other protocols under random faults. Run it with ``python -m simulator``.

Each run uses virtual time. Its settings and faults are generated from a random seed, so the same seed repeats the run.

The modules that set up and execute a run:

* ``plan`` generates the settings and faults from the seed, and ``simulation`` executes the run.
* ``environment`` holds what all parts of a run share: the ``scheduler``, the ``clocks`` and the ``network``.
* ``host`` simulates a machine with one holdfast client. ``runtime`` gives that client its time and tasks.
* ``workload`` defines what clients do and what is checked. Each kind of workload has a file, listed in ``protocols``.
* ``nemesis`` injects faults. ``evictor`` removes holders and waiters from locks by force.

The modules that simulate servers:

* ``backends`` defines the kinds of servers that clients can connect to.
* ``server`` simulates a single server that keeps its locks in memory.
* ``quorum`` runs the engine on several Redis servers (``quorum_server``, ``quorum_link``).
* ``store_nodes``, ``store_server`` and ``store_client`` simulate the replicated key-value store.

The modules that check and report results:

* ``evicted`` checks runs in which clients were removed from locks by force, and ``peace`` checks runs without faults.
* ``runner`` executes many runs. ``shrink`` simplifies a failing run, and ``story`` describes a run for human readers.
"""
