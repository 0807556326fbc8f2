"""Re-exports the blocking `ShardedStore`, so that imports and pickles of earlier releases still work."""

from .client.blocking import ShardedStore as ShardedStore
