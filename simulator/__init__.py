"""A simulator that tests holdfast's locks and other protocols under random faults. Run it with ``python -m simulator``.

Each run uses virtual time. Its settings and faults are generated from a random seed, so the same seed repeats the run.

* ``plan`` draws a run's settings, faults and ``constants`` from its seed, and ``simulation`` carries it out.
* ``environment`` has what all parts of a run share: the ``scheduler``, the ``clocks`` and the ``network``.
* ``host`` is a machine with one client, and ``runtime`` gives that client its time and tasks.
* ``workloads`` say what clients do, ``backends`` are the engines, and ``protocols`` pairs them.
* ``nemesis`` injects faults, and ``evictor`` evicts claims.
* ``checks`` has the checks that need to see inside a run.
* ``days`` holds the cache and the router to what a bare ring serves.
* ``runner`` executes many runs, and ``reach`` measures which lines they ran.
* ``shrink`` simplifies a failing run, ``beliefs`` finds where a client first was wrong, and ``story`` explains it.
"""
