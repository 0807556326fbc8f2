"""Waits for items before a process joins a job: on its own input, or from another process."""

from __future__ import annotations

import contextlib
import queue
from collections.abc import Callable

from ..._util.clock import monotonic
from ..._util.thread_queue import ThreadQueue
from ...errors import OutcomeUnknown, Unavailable
from .job_input import JobInput
from .records import JobRecords
from .state import JobState

READ_S = 0.5
"""How long to wait for the rest of the input after its first item.

Most inputs end by then, and a complete one can be compared with the published items in one step.
"""

FAST_ITEMS, FAST_S = 10_000, 30.0
"""While `FAST_ITEMS` arrive in each `READ_S`, the input is probably a file, and is read on for up to `FAST_S`."""

SILENT_S = 5.0
"""After so long without a first item, the user is told."""

POLL_MIN_S = 0.2
POLL_MAX_S = 1.0


def wait_for_input(given: JobInput, is_interrupted: Callable[[], bool], tell: Callable[[str], None]) -> None:
    """Wait for the first item, and then briefly for the rest."""
    silent_until = monotonic() + SILENT_S
    while not is_interrupted() and not given.wait_for_items(0.2):
        if silent_until < monotonic():
            silent_until = float("inf")
            tell("still waiting for the first item on stdin; with < /dev/null this process joins without items")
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
    """Poll until the job's state differs from ``known``. Return False at ``until``, or after an interrupt."""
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
