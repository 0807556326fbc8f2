"""Internal. The workloads of fault-injection tests: activities that each worker process repeats, such as incrementing a
counter under a lock.

Each workload runs in its own thread. All workloads of a process share one holdfast client.
"""

from .base import Workload as Workload
from .cells import CellWorkload
from .counter import Counter
from .election import Elections
from .group import Groups
from .holds import LongHolds
from .partitions import Shares
from .rate import RateLimits
from .rwlock import ReadWrite
from .semaphore import Semaphore
from .sets import Sets

KINDS: tuple[type[Workload], ...] = (
    Counter,
    Sets,
    Semaphore,
    ReadWrite,
    Elections,
    Shares,
    CellWorkload,
    LongHolds,
    Groups,
    RateLimits,
)
WORKLOADS = {kind.name: kind for kind in KINDS}
"""All workloads by name, in the order in which they are listed for users."""
