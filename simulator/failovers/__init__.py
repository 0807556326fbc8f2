"""Failovers under Sentinel, with clients that use ``wait_replicas=strict``: ``python -m simulator.failovers``.

The clients are real sessions on the real link for asyncio, and a real Redis executes their scripts. Replication
(`nodes`) and the sentinels (`sentinels`) are models.

The `checks` have no excuses. Instead, these unsafe cases are never drawn:

- A clock is wrong. A successor whose clock is ahead ends leases early.
- A replica without data is promoted. A new client cannot notice such a loss.
"""
