"""What a queue stores for each claim."""

from typing import NamedTuple

from ...model import NEVER_S, Claim


class Renewal(NamedTuple):
    """What a client of a document store knows of the time of a claim's last renewal. See `document.stamps`."""

    watched_at: float = NEVER_S
    """When the client will have seen it for a whole TTL. It is infinite until the renewal is written."""
    stamps: tuple[tuple[str, float], ...] = ()
    """Pairs of a clock's name and a time on it by which the renewal had been made."""
    is_fresh: bool = False
    """Whether the client saw the queue without this renewal shortly before."""
    settled_by: object = None
    """The reading of the backend's clock, if any, by which the claim has its stamp and its final end."""


NEW_RENEWAL = Renewal()


class QueueEntry(NamedTuple):
    """A claim in a queue. ``wanted`` is set once its holder has been told that others wait."""

    claim: Claim
    capacity: int
    token: int
    entered_at: float
    ends_at: float
    admitted: bool = False
    wanted: bool = False
    renewals: int = 0
    renewal: Renewal = NEW_RENEWAL
    waited_s: float = 0.0
    anchor: int = 0
    """The token of the member's claim that keeps this one alive, or 0. See `document.anchors`."""
