"""holdfast provides distributed locks, stored values that only a lock's holder can write, and consistent hashing.

    import holdfast
    hf = holdfast.connect("redis://localhost")
    with hf.lock("invoice:42") as lease:
        ...

The package imports each of its public classes and functions on first use. This keeps ``import holdfast`` fast.
"""

from __future__ import annotations

import importlib

from ._migration.old_paths import OldPaths as _OldPaths
from ._migration.old_paths import old_submodule as _old_submodule

# Type checkers treat this name as True. Importing it from `typing` would double this module's import time.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from . import aio, testing
    from .compat import ConsistentHash, DistributedLock
    from .core.locks.waiting import Adaptive, Backoff, Poll, Queue, Spin
    from .errors import (
        AcquireTimeout,
        HoldfastError,
        LeaseLost,
        Misuse,
        OutcomeUnknown,
        StaleToken,
        Unavailable,
        Unsupported,
    )
    from .model import Change
    from .placement import Anchor, BoundedLoads, Choose, HashRing, Jump, Maglev, MultiProbe, Node, Rendezvous
    from .store.client.admin import StoreAdmin
    from .store.client.blocking import ShardedStore
    from .store.data.map import Server
    from .sync import Both, connect

_EXPORTS_BY_MODULE = {
    "sync": "Both connect",
    "placement": "Anchor BoundedLoads Choose HashRing Jump Maglev MultiProbe Node Rendezvous",
    "model": "Change",
    "core.locks.waiting": "Queue Adaptive Spin Poll Backoff",
    "compat": "ConsistentHash DistributedLock",
    "store.client.admin": "StoreAdmin",
    "store.client.blocking": "ShardedStore",
    "store.data.map": "Server",
    "errors": "AcquireTimeout HoldfastError LeaseLost Misuse OutcomeUnknown StaleToken Unavailable Unsupported",
}
_MODULE_OF = {name: module for module, names in _EXPORTS_BY_MODULE.items() for name in names.split()}

__version__ = "0.1.0.dev0"
__all__ = [
    "AcquireTimeout",
    "Adaptive",
    "Anchor",
    "Backoff",
    "Both",
    "BoundedLoads",
    "Change",
    "Choose",
    "ConsistentHash",
    "DistributedLock",
    "HashRing",
    "HoldfastError",
    "Jump",
    "LeaseLost",
    "Maglev",
    "Misuse",
    "MultiProbe",
    "Node",
    "OutcomeUnknown",
    "Poll",
    "Queue",
    "Rendezvous",
    "Server",
    "ShardedStore",
    "Spin",
    "StaleToken",
    "StoreAdmin",
    "Unavailable",
    "Unsupported",
    "aio",
    "connect",
    "testing",
]


def __getattr__(name: str) -> Any:
    """Import the module of a public name when the name is first used."""
    if name in ("aio", "testing"):
        return importlib.import_module(f".{name}", __name__)
    if name not in _MODULE_OF:
        return _old_submodule(__name__, name)
    value = getattr(importlib.import_module(f".{_MODULE_OF[name]}", __name__), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted(__all__)


_OldPaths.install()
