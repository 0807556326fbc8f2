"""The blocking API. Most of its modules are generated from `holdfast.aio` by tools/unasync.py."""

from __future__ import annotations

from .both import Both
from .cell import Cell, OpenCell
from .client import Client, connect
from .election import Election, Leadership
from .group import Group, Health, MemberLease
from .lease import Lease, StickyLease
from .lifetime import whoami
from .lock import Lock, RWLock
from .lock_set import Leases, LockSet
from .once import Once, OncePer
from .parties import Barrier, Latch, WorkerId
from .partitions import PartitionLease, Partitions, Share
from .rate_limit import RateLimit

__all__ = [
    "Barrier",
    "Both",
    "Cell",
    "Client",
    "Election",
    "Group",
    "Health",
    "Latch",
    "Leadership",
    "Lease",
    "Leases",
    "Lock",
    "LockSet",
    "MemberLease",
    "Once",
    "OncePer",
    "OpenCell",
    "PartitionLease",
    "Partitions",
    "RWLock",
    "RateLimit",
    "Share",
    "StickyLease",
    "WorkerId",
    "connect",
    "whoami",
]
