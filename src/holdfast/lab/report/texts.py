"""The explanatory texts in the HTML report on fault-injection tests. They are written for readers
who are new to such tests.
"""

from ..storm import plan

PROMISES = {
    "wellformed": ("The recorded history is complete", "events"),
    "admission": ("A lock had one holder at a time, and a semaphore no more than its permits", "admissions"),
    "tokens": ("Fencing tokens always increased, and none was used twice", "tokens"),
    "fairness": ("First come, first served", "waits"),
    "owners": (
        "A lock, leadership or partition had one owner at a time, each with its own fencing token",
        "ownerships",
    ),
    "orphans": ("At the end, no abandoned request was left in a lock's queue", "final states"),
    "progress": ("After the faults ended, requests were answered and locks were granted in time", "answers"),
    "agreement": ("After the faults ended, each process and the engine agreed on its claims", "looks at queues"),
    "writes": ("No acknowledged write was lost", "writes and reads"),
    "linearizable": ("Reads and writes were linearizable: some sequential order explains all results", "operations"),
}
"""The row labels for the test report's table of guarantees. Each check's name maps to a pair: the guarantee that it
verifies, and a plural noun for the things that it examines.
"""

FAULTS = {name: fault.what for name, fault in plan.FAULTS.items()}

INTRO = """
Several processes shared locks and changed data under them, while another program injected faults. Each process
recorded what it did and saw, with the time. Then all faults were healed, and checkers searched the records for
anything that must not happen.
"""

AVAILABILITY = """
Upwards: the successful operations in each tenth of a second, such as an acquired lock or an acknowledged write.
Downwards: the operations that failed or whose outcome is unknown. Below: the faults. A fault of one process should
not delay the others.
"""

WAITS = """
The time from the request for a lock until it was acquired. Most of it is the work of other holders. If a holder is
killed or paused, the others wait until its lease has expired, or until the engine notices that the process is gone.
"""

HAND_OVERS = """
The time from when a lock was free (or was requested, if that was later) until its next holder had it. A released
lock is handed over at once. If the holder died, the next one has to wait until the lease has expired, or until the
engine notices that the process is gone.
"""

BARE = """
The processes did the same work on plain files, which accept every write. A process that was paused for longer than
its lease does not notice that when it goes on, and overwrites what the next holder wrote. Cells refuse such writes,
but files cannot. So losses in files do not count against the lock.
"""

AGAIN = """
The same seed gives a similar storm, but not an identical one, since the operating system decides when each process
runs. The full record is in history.jsonl, in the folder of this file or below it. You can check it again with
`python -m holdfast.lab.checkers`.
"""
