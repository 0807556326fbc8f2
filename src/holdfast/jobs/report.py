"""A member's settings, progress and final summary."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from ..errors import Misuse

LISTED = 20
"""How many failures a summary lists, at most."""


@dataclass(frozen=True)
class JobSettings:
    """The settings with which one process takes part in a shared batch job.

    * ``workers``: how many commands the process runs at once.
    * ``retry``: how many times a failed item is retried.
    * ``keep_going``: put an item that fails every try on the dead-letter list, instead of stopping the job.
    * ``again``: rerun a finished job.
    * ``retry_dead``: rerun only the items on the dead-letter list.
    * ``wait_s``: if the job is empty, how many seconds to wait for another process to add items.
    * ``wait_finished``: also wait like that if the job is finished, instead of exiting at once.
    """

    workers: int
    partitions: int | None = None
    retry: int = 2
    keep_going: bool = False
    again: bool = False
    retry_dead: bool = False
    wait_s: float = 0.0
    wait_finished: bool = False

    def __post_init__(self) -> None:
        if self.workers < 1:
            raise Misuse(f"workers (the number of items to run at once) must be 1 or more, not {self.workers}")
        if self.retry < 0:
            raise Misuse(f"retry (the number of times to retry a failed item) must be 0 or more, not {self.retry}")
        if self.again and self.retry_dead:
            raise Misuse(
                "--again runs the whole job again, while --retry-dead runs only its permanently failed items "
                "(dead letters): give one of them, not both"
            )


@dataclass(frozen=True)
class JobProgress:
    """The counts of the whole job's items, and how many commands this process is running."""

    items: int
    done: int
    failed: int
    running: int


@dataclass
class JobSummary:
    """The outcome of a job, as one member reports it."""

    job: str
    status: str
    """How the job ended for this process: "finished", "failed", "interrupted", "nothing to do",
    "stopped" or "finished before".

    "stopped" means that another process stopped the job. "finished before" means that the job was already complete
    when this process started.
    """
    items: int = 0
    """The number of items of the whole job."""
    done: int = 0
    """How many of the job's items this process completed."""
    done_by_others: int = 0
    """How many of the job's items were completed by other processes after this process joined."""
    done_before: int = 0
    """How many of the job's items were already completed when this process joined."""
    taken_over: int = 0
    """How many of the job's items this process completed after taking them over from a dead process."""
    refused: int = 0
    """How many items this process ran successfully but could not mark as done, because it
    had lost its lease on them.
    """
    failed: int = 0
    """How many of the job's items have failed permanently. Items that the user has since removed from
    the input are not counted.
    """
    dead: int = 0
    """How many items are on the dead-letter list."""
    cut: int = 0
    """How many outputs were too long to be recorded whole."""
    without_output: int = 0
    """How many items succeeded, but have no stored output. This happens when one command handles several items, and
    does not print exactly one line for each.
    """
    seconds: float = 0.0
    items_per_s: float = 0.0
    """The job's throughput while this process took part, in items per second. The work of all processes is included."""
    generation: int = 0
    session: int = 0
    member: str = ""
    why: str = ""
    failures: list[dict[str, Any]] = field(default_factory=list[dict[str, Any]])
    signal: int = 0
