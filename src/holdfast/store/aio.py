"""Re-exports the asyncio `ShardedStore`, so that imports and pickles of earlier releases still work."""

from .client.aio import ShardedStore as ShardedStore
