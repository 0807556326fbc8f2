"""Internal. Group commit: one function serves all items that wait for a lock in one client, under one lease.

A call of ``batched`` is an `Item`, which waits in the lock's local queue like any other caller (`items.py`). The item
whose turn it is *leads*: it sends the claim, and if it gives up, the next item inherits its place in the engine's
queue (`leading.py`). Once the claim is admitted, another thread or task takes over the lease and the items that wait
inside (`batch.py`). It runs the function, releases the lease, and only then answers the callers (`outcomes.py`).

- **An item runs at most once, and never after its caller has given up.** Its caller and the batches race for it in one
  atomic step, and only the winner decides what becomes of it.
- **No caller's code runs for another caller.** The leader only waits. So its transaction, its context and its
  interrupts cannot reach the function.
- **Every batch ends with a release.** Its claim has no spare tokens, so the lock is never passed on within the client.
"""
