"""The API for asyncio and trio. `holdfast.sync`, the blocking API, is generated from it and has the same names."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from .both import Both
from .cell import Cell, OpenCell
from .client import Client, connect
from .election import Election, Leadership
from .group import Group, Health, MemberLease
from .lease import Lease, StickyLease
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
    "Router",
    "ShardedStore",
    "Share",
    "StickyLease",
    "WorkerId",
    "connect",
]

if TYPE_CHECKING:
    from ..store.client.aio import ShardedStore
    from .router import Router


def __getattr__(name: str) -> Any:
    """Import `ShardedStore` and `Router` on first use, so that programs that do not need them start faster."""
    module = {"ShardedStore": "..store.client.aio", "Router": ".router"}.get(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    import importlib

    value = globals()[name] = getattr(importlib.import_module(module, __name__), name)
    return value
