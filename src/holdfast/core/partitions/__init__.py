"""Internal. Splits a workload into numbered partitions, and divides them among the processes that are alive.

`division` and `balance` decide who should own each partition, by counts and by loads; both try to keep it in its zone.
`assigner` stores that decision, and `share` acquires and releases one member's partitions to match it.
`revocations` hands a partition over once the application has finished with it.
`callbacks` and `consumer` call the application, and `readers` serves an application that has its own loop.
`retries` schedules a consumer's failing partitions, and `background` runs a consumer for `Partitions.running`.

The assignment, in a cell, says who *should* own a partition. A turnstile for each partition says who *does*. The
group's capacity is the count of partitions, so members that disagree on it are refused.
"""

from typing import TYPE_CHECKING

if not TYPE_CHECKING:
    from ..._lazy_imports import load_on_demand

    load_on_demand(globals(), {})
