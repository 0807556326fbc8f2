"""Explores every order of events for a few real clients and the reference engine. See simulator/README.md.

It runs the ``Session``, the renewer, ``ClaimState``, ``Queue``, the asyncio ``Lease`` and the engine in memory as they
ship. Only the runtime and the network are its own. A client with several callers (`several_callers.py`) passes claims
on among them: admitted ones, waiting ones, and the lease of a sticky lock.

It does not cover:

- Three rows of the state machine's ``RULES``: a live claim's second enter, a kept lease that is due, and the admission
  of a claim that another thread has ended. The other rows are taken, but not in each of their phases.
- Threads and signal handlers. Tasks switch only where they wait, and run by their age unless they are stalled.
- The drift of clocks, an engine that loses its data, a failed subscription, and a signal that comes twice.
- Overload, a second acquire, reentrant locks, semaphores, sets, the other strategies, hooks, the helper process,
  ``Client`` and ``Lock``.
"""
