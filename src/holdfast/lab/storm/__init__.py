"""Internal. Fault-injection tests, called storms. Worker processes use locks on real servers while faults are injected.
Checkers then examine the recorded events.

These modules control a test:

* ``storm`` runs the test from start to end.
* ``plan`` lists the faults.
* ``targets`` lists the kinds of servers.
* ``crew`` starts the worker processes.
* ``nemesis`` injects and heals the faults.
* ``intended_effects`` keeps the intended effects of faults from being reported as violations.

The modules ``process``, ``member``, ``recorder`` and ``workloads`` run inside the worker processes.

A member has one fault at a time, and then a lease to recover. After the faults, every queue is read four times a
second, for ``agree_s``: the longest life of a dead member's claim, plus 5 s to reconnect. An admitted waiter must then
wake within ``wake_s``: 2 s, or half a TTL if that is more. So the storm goes on for twice ``wake_s`` plus a second, or
one period of the rate limit. On a busy machine, it ends with a warning after four times as long. If renewals take a
TTL, members really lose their places, and that is reported. ``verdicts.json`` has the longest difference.
"""
