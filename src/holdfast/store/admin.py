"""Re-exports `StoreAdmin`, so that imports written for earlier releases still work."""

from .client.admin import PlannedChange as PlannedChange
from .client.admin import StoreAdmin as StoreAdmin
