"""Data classes for a process that works on a shared batch job: the process's settings, progress
reports and final summary.
"""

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
    * ``wait_s``: how many seconds a process without input waits for another process to supply items.
    * ``wait_finished``: wait for new items even if the job has already finished all its earlier ones.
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
            raise Misuse(f"a process that runs a job must have 1 worker or more, not {self.workers}")
        if self.retry < 0:
            raise Misuse(f"retry (the number of times to retry a failed item) must be 0 or more, not {self.retry}")
        if self.again and self.retry_dead:
            raise Misuse(
                "--again runs the whole job again, while --retry-dead runs only its permanently failed items "
                "(dead letters): give one of them, not both"
            )


@dataclass(frozen=True)
class JobProgress:
    """The progress of a shared batch job at one moment.

    ``items``, ``done`` and ``failed`` count the items of the whole job, across all processes. ``running`` is how many
    commands this process is running, and ``partitions`` how many of the job's partitions it owns.
    """

    items: int
    done: int
    failed: int
    running: int
    partitions: int


@dataclass
class JobSummary:
    """The final status and statistics of a batch job, as one participating process reports them when
    it stops working on the job.
    """

    job: str
    status: str
    """One of: finished, finished before, failed, stopped (by another member), interrupted, nothing to do."""
    items: int = 0
    """The number of items of the whole job."""
    done: int = 0
    """How many items this member completed."""
    done_by_others: int = 0
    """How many items other members completed after this one had joined."""
    done_before: int = 0
    """How many items were completed before this member joined."""
    taken_over: int = 0
    """How many items this member completed in place of members that had died."""
    refused: int = 0
    """How many completions of this member came too late to be recorded."""
    failed: int = 0
    """How many items have failed for good, without those that are no longer in the input."""
    dead: int = 0
    """How many items are on the dead-letter list."""
    cut: int = 0
    """How many outputs were too long to be recorded whole."""
    without_output: int = 0
    """How many items are done, but have no recorded output, since their batch printed another number of lines."""
    seconds: float = 0.0
    items_per_s: float = 0.0
    """How many items all members together completed in a second, while this one took part."""
    generation: int = 0
    session: int = 0
    member: str = ""
    why: str = ""
    failures: list[dict[str, Any]] = field(default_factory=list[dict[str, Any]])
    signal: int = 0
