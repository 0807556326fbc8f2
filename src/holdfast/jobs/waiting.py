"""Functions that wait until a batch job has items to work on.

Before a process joins the job, it waits for items on its own input, such as stdin. If it has none, it can wait for
another process to supply some.
"""

from __future__ import annotations

import contextlib
import queue
from collections.abc import Callable

from ..clock import monotonic
from ..errors import OutcomeUnknown, Unavailable
from ..thread_queue import ThreadQueue
from .job_input import JobInput
from .records import JobRecords
from .state import JobState

READ_S = 0.5
"""How many seconds a batch job's process waits for the rest of its input, once the first item has arrived. It then
starts uploading the items to the server.

Most inputs end within this time. With the complete input, the process can check in one step whether
the server already has it.
"""

FAST_ITEMS, FAST_S = 10_000, 30.0
"""A batch job prefers to read its whole input before it uploads any of it. It normally waits only briefly for the
input to end. If `FAST_ITEMS` items arrive in that time, the input is probably a file. The job then keeps reading
for up to `FAST_S` seconds.
"""

SILENT_S = 5.0
"""How many seconds a batch job waits for its first line on stdin before it tells the user that it is still waiting."""

POLL_MIN_S = 0.2
POLL_MAX_S = 1.0


def wait_for_input(given: JobInput, is_interrupted: Callable[[], bool], tell: Callable[[str], None]) -> None:
    """Wait until a batch job's first input item has arrived, and then briefly for the rest.

    A background thread reads the items, for example from stdin, and collects them in ``given``.

    Return early if the input ends or ``is_interrupted()`` is true. ``tell`` notifies the user of a long wait.
    """
    silent_until = monotonic() + SILENT_S
    while not is_interrupted() and not given.wait_for_items(0.2):
        if silent_until < monotonic():
            silent_until = float("inf")
            tell("still waiting for the first item on stdin; with < /dev/null this process joins without items")
    # It is best to read the whole input before uploading any of it. So keep waiting while lines arrive very fast, as
    # from a file, for up to `FAST_S` seconds.
    fast_until = monotonic() + FAST_S
    while True:
        count, until = len(given), monotonic() + READ_S
        while not given.wait_until_complete(0.1) and monotonic() < until and not is_interrupted():
            pass
        if given.is_complete or is_interrupted() or len(given) < count + FAST_ITEMS or monotonic() > fast_until:
            return


def wait_for_others(
    records: JobRecords,
    known: JobState | None,
    until: float,
    wake: ThreadQueue[None],
    is_interrupted: Callable[[], bool],
) -> bool:
    """Wait until another process changes a batch job, for example by adding items.

    Poll the server, and return True once the job's state differs from ``known``. Return False if the deadline ``until``
    passes or ``is_interrupted()`` is true.
    """
    delay_s = POLL_MIN_S
    while not is_interrupted():
        left_s = until - monotonic()
        if left_s <= 0:
            return False
        with contextlib.suppress(queue.Empty):
            wake.get(min(left_s, delay_s))
        delay_s = min(delay_s * 1.5, POLL_MAX_S)
        with contextlib.suppress(Unavailable, OutcomeUnknown):
            if records.state() != known:
                return True
    return False
