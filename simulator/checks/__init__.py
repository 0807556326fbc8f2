"""The checks that only a simulation can make. Those that storms share are in `holdfast.lab.checkers`.

- A lease keeps its token, a released claim is gone, and without faults no lease is lost.
- A client relies on no claim for longer than the engine keeps it (``deadlines``).
- The pause after a loss is neither needless, nor too long, nor too short (``pauses``, ``forgotten holders``).
- Callers of one process with equal options are served in their order (``order within``).
- After a trigger, each client is served as before (``it comes back``). Only a taken lock is busy (``busy is true``).
- After the faults, each program of the manual completes work again (``work resumes``).
- On an undisturbed quorum, a failed attempt leaves no grant (``grants``).
- On a document store, a new machine finds a dead claim expired 30 s after its lease (``newcomer``), later jobs delete
  the queues that were left (``leftovers``), and a store that answers is never called unavailable (``patience``).
"""
