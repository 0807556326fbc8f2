"""A member's settings and final summary."""

from dataclasses import dataclass, field
from typing import Any

from ...errors import Misuse

LISTED = 20
"""How many failures a summary lists, at most."""


@dataclass(frozen=True)
class JobSettings:
    """The settings of one member, named as the options of ``holdfast each``.

    ``wait_s`` is how long it waits while the job is empty, and with ``wait_finished`` also once it is finished.
    ``accepts_changes`` is ``--continue``.
    """

    workers: int
    partitions: int | None = None
    retry: int = 2
    keep_going: bool = False
    again: bool = False
    accepts_changes: bool = False
    retry_dead: bool = False
    wait_s: float = 0.0
    wait_finished: bool = False
    accept_incomplete: bool = False

    def __post_init__(self) -> None:
        if self.again and self.retry_dead:
            raise Misuse(
                "--again runs the whole job again, while --retry-dead runs only its permanently failed items "
                "(dead letters): give one of them, not both"
            )


@dataclass
class JobSummary:
    """The outcome of a job, as one member reports it."""

    job: str
    status: str
    """One of "finished", "failed", "interrupted", "nothing to do", "stopped" (elsewhere), "finished before" or
    "incomplete" (a list was cut short)."""
    items: int = 0
    done: int = 0
    """Completed by this member. The next two count those of others since it joined, and all before."""
    done_by_others: int = 0
    done_before: int = 0
    taken_over: int = 0
    """Completed here, in partitions of a member that died."""
    refused: int = 0
    """Run successfully here, but not recorded, since the lease was lost."""
    failed: int = 0
    """Failed for good, and still in the input."""
    dead: int = 0
    """How many items are on the dead-letter list."""
    cut: int = 0
    """How many outputs were too long to be recorded whole."""
    without_output: int = 0
    """Completed without a recorded output, since their batch did not print one line for each."""
    seconds: float = 0.0
    items_per_s: float = 0.0
    """The throughput of all members while this one took part."""
    generation: int = 0
    session: int = 0
    member: str = ""
    why: str = ""
    failures: list[dict[str, Any]] = field(default_factory=list[dict[str, Any]])
    signal: int = 0
