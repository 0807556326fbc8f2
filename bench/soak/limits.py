"""Limits on how much memory, threads and other resources may grow during a soak test, with the reason for each.

This module does no I/O.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple


class Stored(NamedTuple):
    """Counts of the entries that a server stores: keys, table rows or ZooKeeper znodes."""

    lasting: int
    """The number of entries that never expire. They stay on the server until a client deletes them."""
    expiring: int
    """The number of entries on the server that will expire after some time."""
    longest_s: float = 0.0
    """The longest remaining lifetime of any expiring entry on the server, in seconds."""


class Figures(NamedTuple):
    """The resources that the client and the server use at one moment."""

    memory_mb: float
    objects: float
    descriptors: float
    threads: float
    server_mb: float
    lasting: float
    expiring: float
    longest_s: float
    """The longest remaining lifetime of any expiring entry on the server, in seconds.

    ``expiring`` counts such entries, and ``lasting`` counts those that never expire.
    """


class Limit(NamedTuple):
    """A limit on how much a resource, such as memory, may grow during a soak test.

    The allowed growth is ``free + each * operations``.
    """

    what: str
    each: float
    free: float
    why: str

    def allows(self, operations: int) -> float:
        """Return the total growth in resource usage that this limit allows after ``operations`` operations."""
        return self.free + self.each * operations


LIMITS: Mapping[str, Limit] = {
    "memory_mb": Limit("the client's memory in MB", 64e-6, 16, "an allocator keeps what was needed for some seconds"),
    "objects": Limit("the client's memory blocks", 0.1, 400, "buffers and timers come and go; a leak keeps all"),
    "descriptors": Limit("the client's open descriptors", 0, 3, "a connection may be made before another has ended"),
    "threads": Limit("the client's threads", 0, 3, "one may begin before another has ended"),
    "server_mb": Limit("the server's memory in MB", 2e-3, 16, "an entry that expires takes less than 2 kB"),
    "lasting": Limit("stored entries without an end", 0.01, 10, "an engine has some for itself"),
    "expiring": Limit("stored entries that expire", 0, 40, "only what was cut off in a request needs a tombstone"),
}

NAME = 1.0
"""How many expiring entries a soak test may leave on the server for each lock name that it uses.

This applies only to engines that remember a lock's last fencing token after the lock is released.
"""

WAIT = 0.25
"""How many expiring entries a soak test may leave on the server, on average, each time it gives up waiting for a lock.

On a busy machine, some attempts are interrupted in the middle of a request, and those leave an entry behind.
"""

CUT_OFF = 1.0
"""The same for an attempt that is cancelled during its first request.

That request may still arrive, so the client leaves a tombstone, which lasts for `holdfast.contract.TOMBSTONE_S`.
"""

UNANSWERED = 0.1
"""The share of the shortest waits that may end in `Unavailable`, beyond the first few.

A request that outlasts its caller's timeout gets only a quarter of a second, which a busy machine sometimes exceeds.
"""

SHRUNK: Mapping[str, Mapping[str, object]] = {
    "core.ownership.held_leases": {"REMEMBERED": 8},
    "core.renewal.recent_releases": {"KEPT": 8},
    "engines.zookeeper.state": {"MAX_NODES": 8},
    "engines.etcd.state": {"MAX_KEYS": 8},
    "engines.document.queue_cache": {"QUEUES_KEPT": 8, "EMPTY_QUEUES_KEPT": 8},
    # With the usual rest, so few would overflow before their client could delete one.
    "engines.document.unused_queues": {"UNUSED_KEPT": 32, "REST_S": 0.02},
    # In the first sweep, a library loads what it needs for listings.
    "engines.document.sweeper": {"SWEEP_S": 0.5},
    # A client's copy of a queue has its tombstones. Each of the waits that are cancelled together may need one.
    "engines.document.stamps": {"MOST_TOMBSTONES": 32},
    "engines.document.stores.s3": {"EMPTY_KEPT": 8},
    # The first call with each of these timeouts makes a boto3 client, which has thousands of blocks, and connections.
    "engines.document.stores.aws": {"TIMEOUTS_S": (8,)},
}
"""The bounds of what clients keep by design, by their modules in `holdfast`, as the soak test lowers them.

With the real bounds, a cache would still be filling after thousands of operations, which looks like a leak. With these,
it is full before the first measurement, and one that ignores its bound is found.
"""


class Growth(NamedTuple):
    """A resource whose use has grown more than allowed."""

    limit: Limit
    before: float
    after: float
    operations: int

    def __str__(self) -> str:
        from_to = f"{_number(self.before)} → {_number(self.after)}"
        return (
            f"{self.limit.what} grew in {self.operations:,} operations: {from_to}. "
            f"{_number(self.limit.allows(self.operations))} more are allowed: {self.limit.why}"
        )


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


RETURNED = ("descriptors", "threads", "lasting", "expiring")
"""The fields of `Figures` that must return to about their initial values once the test has closed its clients.

"lasting" and "expiring" count the permanent and the temporary entries on the server.
"""


def grown(
    before: Figures, after: Figures, operations: int, *, expiring: float = 0.0, fields: Iterable[str] = LIMITS
) -> Iterator[Growth]:
    """Compare two snapshots of resource usage, and yield each resource that grew by more than its limit.

    ``operations`` is how many operations ran between the snapshots. Each of them may leave ``expiring`` temporary
    entries on the server. ``fields`` names the resources to check.
    """
    for field in fields:
        limit = LIMITS[field]
        if field == "expiring":
            limit = limit._replace(each=expiring)
        earlier, later = getattr(before, field), getattr(after, field)
        if later - earlier > limit.allows(operations):
            yield Growth(limit, earlier, later, operations)
