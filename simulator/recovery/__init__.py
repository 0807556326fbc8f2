"""Steady calls, and one trigger that comes and goes. Runs are judged by "it comes back" and "busy is true".

``scene`` says what a run consists of, and ``drawing`` draws that from a seed. ``run`` carries it out on the ``server``,
with the calls of ``callers``. The product keeps its own constants here, and is used only through `holdfast.aio`.

Calls of locks, semaphores, read-write locks, rate limits and ``once`` arrive at a steady rate that is served in full.
They do not slow down when they fail. One *trigger* comes and goes: a stall, an outage, a loss, a hung shard, a slow
network, a slow or killed holder, or a spike. A seed draws the round trip, timeouts, options, names and sizes of the
clients. Callers wait, only try, skip their job or are cancelled. In some seeds, a fixed number of workers keep one lock
busy instead.

Routers run beside a bare ring, on nodes that have a capacity and a queue. ``tests/simulator/test_router_recovery.py``
gives them spikes, hot keys, and nodes that hang or die.
"""
