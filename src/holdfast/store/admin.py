"""Re-exports `StoreAdmin`, so that imports written for earlier releases still work."""

from .client.admin import PlannedChange, StoreAdmin
from .maintenance.status import NodeStatus, StoreStatus

Planned = PlannedChange
Status = StoreStatus

__all__ = ["NodeStatus", "Planned", "PlannedChange", "Status", "StoreAdmin", "StoreStatus"]
