"""`FillProgress`, which an empty node keeps beside its marker, so that any client can go on with its fill. No I/O."""

import json
from typing import NamedTuple

LAYOUT = b"1 "

SIFTING = 0
"""The step of a fill that goes through the node's own records. Each later step goes through those of one source."""


class FillProgress(NamedTuple):
    """How far the fill of a node has come since its barrier."""

    incarnation: str
    """The node's incarnation during this step. The progress says nothing about any other."""
    sources: list[str]
    """The nodes that are copied from, in the order of their steps."""
    basis: str
    """A digest of what must not change during the fill: the epoch, each partition's sources, and the servers' runs."""
    beat_ms: int
    """The latest beat of the node that others had when the fill began. A later one shows that it has served since."""
    fresh_ms: int
    """When the stalest source was last known to be up to date as the fill began, by the node's clock."""
    step: int
    cursor: int
    """Where the scan of this step goes on."""

    def pack(self) -> bytes:
        return LAYOUT + json.dumps(self, separators=(",", ":")).encode()


def unpack(data: bytes) -> FillProgress | None:
    """Parse the progress. Return None if there is none or it has another layout: a fill can always begin anew."""
    return FillProgress(*json.loads(data.removeprefix(LAYOUT))) if data.startswith(LAYOUT) else None
