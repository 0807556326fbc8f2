"""Sends a long list of reads piece by piece.

ZooKeeper answers the requests of a session in order, so a renewal waits for all that were sent before it. Encoding them
also blocks an event loop, and a connection that completes no batch for long is taken for dead.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Any, cast

from .errors import exceptions
from .state import Operation, SessionState

FIRST_PIECE = 64
LARGEST_PIECE = 512
PIECE_BYTES = 2_000_000
"""How much data a piece may be expected to return, going by the piece before it."""

_BROKEN = (exceptions.ConnectionLoss, exceptions.SessionExpiredError)


class Piece(list[Any]):
    """A batch that is one of many in an operation. Its reply is progress, so the call's timeout begins again."""


def read_in_pieces(state: SessionState, reads: Iterable[Any], guard: Any = None) -> Operation[list[Any]]:
    """Return the reply to each of ``reads``. Other requests of the session may be executed between the pieces.

    A ``guard`` is a `GetData` that ends each piece. If its data changes, the remaining reads are left out. Its last
    reply is returned behind the others.
    """
    unsent = iter(reads)
    replies: list[Any] = []
    count = FIRST_PIECE
    guards = [] if guard is None else [guard]
    guarded: list[Any] = []
    while piece := list(islice(unsent, count)):
        received = yield Piece(piece + guards)
        if isinstance(received[-1], _BROKEN):
            state.checked(received[-1], wrote=False)  # the next piece might reach another server, without a `sync`
        replies += received[: len(piece)]
        earlier = guarded
        guarded = received[len(piece) :]
        if earlier and _data(earlier[0]) != _data(guarded[0]):
            break
        size = sum(len(_data(reply)) for reply in received)
        count = max(1, min(LARGEST_PIECE, len(piece) * PIECE_BYTES // max(1, size)))
    return replies + guarded


def _data(reply: Any) -> bytes:
    """Return the data in a reply to `GetData`, and none for other replies."""
    return cast("tuple[bytes | None, object]", reply)[0] or b"" if type(reply) is tuple else b""
