"""Re-exports `Assignment`, so that imports from its old module still work."""

from .partitions.assignment import Assignment as Assignment
from .partitions.worker import Worker as Worker
