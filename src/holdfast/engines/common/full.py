"""The refusal of a server that has no room for a write."""

from ...errors import Unavailable


class Full(Unavailable):
    """A write was refused because a quota is full. Nothing was changed, and deletions still work."""
