"""Re-exports `Assignment` and `Worker`, so that old imports and pickles still work."""

from .partitions.assignment import Assignment as Assignment
from .partitions.worker import Worker as Worker
