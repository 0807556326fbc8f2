"""Internal: import its public names from `holdfast`.

The blocking API. Most of its modules are generated from `holdfast.aio` by tools/unasync.py.
"""

from typing import TYPE_CHECKING

# Generated from tools/public_names.py: change that file, then run `make blocking`.
_NAMES = {
    "._clients.common_client": "whoami",
    "batched": "Batched",
    "both": "Both",
    "cell": "Cell OpenCell",
    "client": "Client connect",
    "election": "Election Leadership",
    "group": "Group Health MemberLease",
    "lease": "Lease StickyLease",
    "lock": "Lock RWLock",
    "lock_set": "Leases LockSet",
    "once": "Once OncePer",
    "parties": "Barrier Latch WorkerId",
    "partitions": "PartitionLease Partitions Share",
    "rate_limit": "RateLimit",
}
if TYPE_CHECKING:
    from .._clients.common_client import whoami as whoami
    from .batched import Batched as Batched
    from .both import Both as Both
    from .cell import Cell as Cell
    from .cell import OpenCell as OpenCell
    from .client import Client as Client
    from .client import connect as connect
    from .election import Election as Election
    from .election import Leadership as Leadership
    from .group import Group as Group
    from .group import Health as Health
    from .group import MemberLease as MemberLease
    from .lease import Lease as Lease
    from .lease import StickyLease as StickyLease
    from .lock import Lock as Lock
    from .lock import RWLock as RWLock
    from .lock_set import Leases as Leases
    from .lock_set import LockSet as LockSet
    from .once import Once as Once
    from .once import OncePer as OncePer
    from .parties import Barrier as Barrier
    from .parties import Latch as Latch
    from .parties import WorkerId as WorkerId
    from .partitions import PartitionLease as PartitionLease
    from .partitions import Partitions as Partitions
    from .partitions import Share as Share
    from .rate_limit import RateLimit as RateLimit
# End of the generated names.

if not TYPE_CHECKING:
    from .._lazy_imports import load_on_demand

    load_on_demand(globals(), _NAMES)
