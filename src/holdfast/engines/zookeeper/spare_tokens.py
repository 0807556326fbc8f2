"""The spare tokens of a shared claim in ZooKeeper. This module does no I/O.

A token is the zxid of the transaction that created the claim. So the client first sends *blank* transactions, which
store nothing but take a zxid each. They travel with the creation, and cost no round trip.

The queue's ``pzxid`` is that of the last change of its children, so no earlier token exceeds it. It is read before the
blanks, and still bounds the earlier tokens at the creation if no other child was created in between. The claim's
sequence number tells that, since it counts the children that the queue has ever had.
"""

from typing import Any

from ...model import SharedClaim
from .queue import sequence_of
from .requests import Exists
from .state import OwnClaim, SessionState

MOST_BLANKS = 64
"""The most blank transactions for one claim. The servers log each, and the claim's creation waits for them."""


def around_creation(state: SessionState, parent: str, claim: SharedClaim) -> tuple[list[Any], Any]:
    """Return the requests to send before a claim's creation in the queue ``parent``, and the one to send after it."""
    stat = Exists(parent, None)
    return [stat, *[state.confirm] * min(claim.followers, MOST_BLANKS)], stat


def token_before(own: OwnClaim, before: Any, after: Any) -> int | None:
    """Return a number that no token before that of ``own`` exceeds, if one is known.

    ``before`` and ``after`` are the replies to the first and the last request of `around_creation`.
    """
    if any(stat is None or isinstance(stat, Exception) for stat in (before, after)):
        return None
    # The counter begins again if the queue's znode is made anew. So it must be the same znode on both sides.
    if before.czxid != after.czxid or after.pzxid < own.token:
        return None
    # `cversion` counts creations and deletions, and overflows at 32 bits.
    twice_created = (before.cversion + before.numChildren) % (1 << 32)
    return int(before.pzxid) if twice_created == 2 * sequence_of(own.path) else None
