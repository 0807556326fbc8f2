"""Re-exports the class `Participant`, so that imports from its old module still work."""

from .partitions.membership import Participant as Participant
