"""A finder of faults within one process: threads, tasks, signals. Run it with ``python -m simulator.one_process``.

* ``drawing`` draws a ``plan`` from a seed.
* ``finder`` sends the plan to a ``worker``, which forks and carries out one ``run``.
* ``actors`` execute the program on the public API, and report to the ``ledger``, which has the checks.
* ``scheduler``, ``primitives``, ``event_loop`` and ``wire`` replace threads, time and sockets below holdfast.
* ``interruptions`` raises exceptions, runs signal handlers and cancels tasks.
* ``hand_overs`` has fixed programs, and disturbs each at one place after the other.
* ``batches`` has random and fixed programs that call ``batched``, and ``items`` has their checks.
* ``shrink`` simplifies a failing plan, and ``story`` describes it.

Programs also pass acquisitions on. ``--help`` lists all features; these four are about that:

- ``hand-over``: It gives a lease to a worker, and acquires again. The worker calls ``lease.release()``, or enters
  ``with lease:``.
- ``generator``: It gives a worker a generator that holds the lock in a ``with`` block, and asks again. The worker
  resumes or closes the generator.
- ``wrapper``: It enters the lock through a class that passes ``__enter__`` and ``__exit__`` on, also in such a
  generator.
- ``stall``: A thread stands still in a call, wherever CPython could switch threads. A worker's whole release fits into
  the stall.

With the word ``overload``, three to five more threads or tasks acquire or try the lock at once, and the thresholds of
overload are lowered. Interruptions, signal handlers and closes then meet callers that wait inside the process, take
over a place in the queue, or share an answer.

With ``--words batched``, three to six callers submit items or take the lock, and some time out as it becomes free. Such
a run also fails if an item runs twice or despite `AcquireTimeout`, if a caller gets another's result or is answered
while its batch holds the lock, or if a patient caller is not served.

A run fails if a lock has too many holders, a token does not rise, a release frees another acquisition, a reply is taken
for another request's, anything is renewed after the program's end, or holdfast raises a foreign error or a needless
``Misuse``.
``tests/one_process`` plants bugs that these checks must notice. A ``Misuse`` is needless if it comes from a lease's
release, from the end of a block, or from an acquisition that the caller's own blocks leave room for. A run also fails
if it hangs, loses a lease without a cause or without telling its holder, or ends a detached lease before it is
attached.

A ``Misuse`` is not judged if it comes from ``lock.release()``, in a signal handler, or after a client was closed. A
needless timeout is not noticed.

No Ctrl-C or time limit comes during the exit of a wrapper, since holdfast may never learn of that exit.

Without ``--keep-going``, the finder shrinks the first failure, and prints the program, the last events, and the command
that replays them. A seed gives the same run as long as Python's version and the code stay the same.
"""
