"""Internal. Decides which thread or task owns an acquisition. Nothing here sends a request.

A lease and a ``with`` block know their own acquisition. `Lock.release` does not, since all threads share one `Lock`::

    lock.acquire()      # thread A, which is then paused until its lease expires
    lock.acquire()      # thread B gets the lock
    lock.release()      # thread A resumes

A release of "the lock" would now free B's lease, and let a third holder in beside B. So a client records who made each
acquisition, and A's release finds its own, and raises `LeaseLost`. The same records tell whether a reentrant lock may
let its caller in again, and whether a caller would wait for itself.

The records are not proof, because a lease may be passed to any thread or task. If A has ended and a third thread calls
``lock.release()``, the calls are the same whether it means A's acquisition or B's. One rule settles such doubts:
**a guess may warn or make a caller wait, but it never admits or releases.**

- `held_leases` has the records, and `work` says which of them belong to the running job or request.
- `releasing` chooses the acquisition for a release that names none.
- `nested_holds` finds the acquisitions that surround a new one, for reentrancy and for certain deadlocks.
- `own_waits` warns of a wait that may be a deadlock.

`_runtime/blocks.py` ties a ``with`` block to its acquisition, and `_insides/` tells threads, tasks and frames apart.
"""
