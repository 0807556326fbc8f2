"""Re-exports `Server` and `StoreMap`, so that imports written for earlier releases still work."""

from .data.map import Server as Server
from .data.map import StoreMap as StoreMap
