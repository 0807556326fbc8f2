"""A finder of faults within one process: threads, tasks, signals. Run it with ``python -m simulator.one_process``.

* ``drawing`` draws a ``plan`` from a seed.
* ``finder`` sends the plan to a ``worker``, which forks and carries out one ``run``.
* ``actors`` execute the program on the public API, and report to the ``ledger``, which has the checks.
* ``scheduler``, ``primitives``, ``event_loop`` and ``wire`` replace threads, time and sockets below holdfast.
* ``interruptions`` raises exceptions, runs signal handlers and cancels tasks.
* ``shrink`` simplifies a failing plan, and ``story`` describes it.
"""
