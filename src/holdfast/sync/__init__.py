"""The blocking API. Most of its modules are generated from `holdfast.aio` by tools/unasync.py."""

from __future__ import annotations

from typing import TYPE_CHECKING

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
_MODULES = "both cell client common_client election group lease lock lock_set once parties partitions rate_limit"

if TYPE_CHECKING:
    from .both import Both
    from .cell import Cell, OpenCell
    from .client import Client, connect
    from .common_client import whoami
    from .election import Election, Leadership
    from .group import Group, Health, MemberLease
    from .lease import Lease, StickyLease
    from .lock import Lock, RWLock
    from .lock_set import Leases, LockSet
    from .once import Once, OncePer
    from .parties import Barrier, Latch, WorkerId
    from .partitions import PartitionLease, Partitions, Share
    from .rate_limit import RateLimit
else:
    from importlib import import_module
    from importlib.util import find_spec

    # `holdfast run` imports only the modules of locks. A public name loads them all, so no later call has to import.
    def __getattr__(name):
        if name not in __all__:
            if name.isidentifier() and find_spec(f".{name}", __name__):
                return import_module(f".{name}", __name__)
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        modules = [import_module(f".{module}", __name__) for module in _MODULES.split()]
        globals().update({one: vars(module)[one] for module in modules for one in __all__ if one in vars(module)})
        return globals()[name]

    def __dir__():
        return __all__
