"""Re-exports `StoreAdmin` and the types that it returns, so that old imports still work."""

from .client.admin import PlannedChange, StoreAdmin
from .maintenance.status import NodeStatus, StoreStatus

Planned = PlannedChange
Status = StoreStatus

__all__ = ["NodeStatus", "Planned", "PlannedChange", "Status", "StoreAdmin", "StoreStatus"]
