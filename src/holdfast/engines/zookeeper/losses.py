"""Shares the time of a loss, and an operator's end of the recovery delay, between the clients of a ZooKeeper.

A claim ends with its session here, so the marks of `core.recovery` cannot be used. Persistent znodes take their place:

- ``l/loss``: a digest of the ensemble's life, a space, and the reason. Its time is that of the first notice.
- ``l/ended``: for how many seconds it also ends a loss that a client notices later. Its time is that of the end.
- ``l``: is written to read ZooKeeper's clock, which nothing else tells.

Their times are their ``mtime``, so that no client's clock matters.
"""

import math
import zlib
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from ..._util.clock import now
from ...continuity import Continuity, Loss
from ...contract import Request
from ...core.recovery import ENDED_KEPT_S
from .requests import Create2, GetData, NoAuthError, NodeExistsError, NoNodeError, SetData
from .state import Operation, SessionState


class _Link(Protocol):
    @property
    def state(self) -> SessionState: ...


class Notice(NamedTuple):
    """The data of one of the znodes, and when it was written by ZooKeeper's clock."""

    data: bytes
    at_ms: int


class ZooKeeperLossBoard:
    """The `LossBoard` of a ZooKeeper engine."""

    def __init__(self, continuity: Continuity) -> None:
        self._continuity = continuity
        self._heeded: tuple[Notice | None, Notice | None] = None, None

    def share(self) -> Request[None]:
        return _request("look", self._share)

    def end_delay(self) -> Request[None]:
        kept_s = math.ceil(max(ENDED_KEPT_S, self._continuity.longest_delay_s))
        return _request("put", lambda state: _post(state, "ended", b"%d" % kept_s))

    def _share(self, state: SessionState) -> Operation[None]:
        """Post or date the losses that this client has noticed, and heed what other clients have posted."""
        continuity = self._continuity
        notices = posted, ended = yield from _read(state)
        if notices == self._heeded and not continuity.undated():
            return
        sent = now()
        server_ms = yield from _read_clock(state)
        if server_ms is None:
            return
        # An age that counts back from `sent` is too long if anything, and one from the present too short.
        if ended is not None and (age_s := _age_s(ended, server_ms)) < float(ended.data):
            continuity.end(sent - age_s)
        for loss in continuity.undated():
            if posted is not None and _is_about(posted, loss, sent - _age_s(posted, server_ms)):
                continuity.date(loss, _age_s(posted, server_ms))
                continue
            # There is one notice, for the last loss. All clients would take that of an earlier one for a new loss.
            if not continuity.undated_after(loss):
                yield from _post(state, "loss", b"%b %b" % (_digest(loss), loss.why.encode()[:200]))
            continuity.date(loss, 0.0)
        _heed(continuity, posted, ended, server_ms)
        self._heeded = notices


def ask_for_loss(state: SessionState) -> Any:
    """Build the request whose reply `join_delay` takes."""
    return GetData(f"{state.space}/l/loss", None)


def join_delay(state: SessionState, continuity: Continuity, loss_reply: Any) -> Operation[None]:
    """Keep the recovery delay that another client has posted. A client does this as it connects, before any claim."""
    if _notice(state, loss_reply) is None:
        return
    posted, ended = yield from _read(state)
    server_ms = yield from _read_clock(state)
    if server_ms is not None:
        _heed(continuity, posted, ended, server_ms)


def _heed(continuity: Continuity, posted: Notice | None, ended: Notice | None, server_ms: int) -> None:
    """Report the posted loss, unless an operator has ended its recovery delay."""
    if posted is not None and (ended is None or ended.at_ms < posted.at_ms):
        why = posted.data.partition(b" ")[2].decode(errors="replace")
        continuity.lost(why, _age_s(posted, server_ms), name=posted)


def _request(op: str, operation: Callable[[SessionState], Operation[None]]) -> Request[None]:
    def start(link: _Link) -> Operation[None]:
        return operation(link.state)

    return Request(op, start)


def _age_s(notice: Notice, server_ms: int) -> float:
    return max(0, server_ms - notice.at_ms) / 1000


def _digest(loss: Loss) -> bytes:
    return b"%08x" % zlib.crc32(loss.life.encode())


def _is_about(notice: Notice, loss: Loss, posted_at: float) -> bool:
    """Return whether a notice is that of ``loss``. One from before the client last heard of a claim is older."""
    return notice.data.startswith(_digest(loss)) and loss.heard_at is not None and posted_at >= loss.heard_at


def _read(state: SessionState) -> Operation[tuple[Notice | None, Notice | None]]:
    """Return the notices of the last loss and of the last end."""
    synced, loss, ended = yield [state.sync, ask_for_loss(state), GetData(f"{state.space}/l/ended", None)]
    state.checked(synced, wrote=False)
    return _notice(state, loss), _notice(state, ended)


def _notice(state: SessionState, reply: Any) -> Notice | None:
    if isinstance(reply, (NoNodeError, NoAuthError)):
        return None
    data, stat = state.checked(reply, wrote=False)
    return Notice(data, stat.mtime)


def _read_clock(state: SessionState) -> Operation[int | None]:
    """Return ZooKeeper's time in milliseconds, or None if this client may only read."""
    _, stat = yield [Create2(f"{state.space}/l", b"", state.shared_acl, 0), SetData(f"{state.space}/l", b"", -1)]
    if isinstance(stat, (NoNodeError, NoAuthError)):
        return None
    return int(state.checked(stat, wrote=False).mtime)


def _post(state: SessionState, name: str, data: bytes) -> Operation[None]:
    board = f"{state.space}/l"
    acl = state.shared_acl
    path = f"{board}/{name}"
    replies = yield [Create2(board, b"", acl, 0), Create2(path, data, acl, 0), SetData(path, data, -1)]
    for reply in replies:
        if not isinstance(reply, NodeExistsError):
            state.checked(reply)
