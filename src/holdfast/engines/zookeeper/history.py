"""Remembers writes that ZooKeeper has confirmed to a client, so that their absence shows a restore.

A single server's zxids fall at a restore. Those of an ensemble do not: each election begins a new *epoch*, the upper
half of a zxid, and ZooKeeper does not tell how far an earlier epoch got. So a client of an ensemble writes a *canary*,
the empty persistent znode ``epoch-N``, and remembers the zxid of that write. A znode's last zxid never falls, unless
writes were lost. Each epoch has its own canary, so that later writes by other clients do not hide the loss.

A restored ensemble can repeat the number of a lost epoch. The canary then has another creation time, unless the backup
has that znode from a much earlier epoch. In that case the loss shows only until the zxids have caught up.
"""

import math
from typing import Any, NamedTuple

from ..._util.clock import monotonic
from .errors import exceptions
from .requests import (
    Create2,
    Exists,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
    QuotaExceededError,
    SetData,
    send,
)
from .state import Operation, SessionState

CANARIES = 8
"""After this many epochs, a canary is used again. That can hide a loss, but never feigns one."""

REWRITE_S = 60.0
"""How often an active client writes its canary again. The canary does not show the loss of later writes."""

_NOT_ALLOWED = (NoAuthError, NoNodeError, QuotaExceededError, exceptions.InvalidACLError)
"""The errors of a client that may not create or write the canary. It goes on without one."""


class Canary(NamedTuple):
    """A confirmed write to the znode ``path``. ``life`` tells this namespace's znodes from ones that were made anew."""

    path: str
    zxid: int
    created_ms: int
    life: str


class Seen(NamedTuple):
    """The latest zxid that a client has seen, its last canary, and how many restores it had reported by then."""

    zxid: int
    canary: Canary | None
    restores: int


class SeenWrites:
    """What an engine's sessions have seen. A new session, in a forked child too, compares the server with it.

    The sessions' threads write here without a mutex. Every value was true once, so a race only leaves older evidence.
    """

    def __init__(self) -> None:
        self._zxid = 0
        self._canary: Canary | None = None
        self._written_at = -math.inf
        self._restores = 0

    def seen(self) -> Seen:
        """Return what the server must have.

        Call this before the request that makes the server catch up. Another session may write after that request, and
        a server that merely lags would seem to have lost that write.
        """
        restores = self._restores  # first, so that evidence which is being dropped never gets the new count
        return Seen(self._zxid, self._canary, restores)

    def shows_restore(self, state: SessionState, seen: Seen, zxid: int, life: str) -> Operation[bool]:
        """Return whether the server lacks a write of ``seen``. It has just logged a request, and is now at ``zxid``."""
        is_lost = zxid <= seen.zxid or (yield from _is_lost(state, seen.canary, life))
        # Another session may have reported this restore meanwhile, and have been used since. A second report would then
        # count as a later loss, and begin the recovery delay again.
        return is_lost and seen.restores == self._restores

    def forget(self) -> None:
        """Drop the evidence. Report the restore first, because the other sessions will rely on that report."""
        self._zxid = 0
        self._canary = None
        self._restores += 1

    def start_from(self, zxid: int) -> None:
        """Record the zxid of a server that has just been checked."""
        self._zxid = zxid

    def write_canary(self, state: SessionState, zxid: int, life: str) -> Operation[None]:
        """Replace the canary by one in the epoch of ``zxid``."""
        path = _canary_path(state, zxid)
        (stat,) = yield [SetData(path, b"", -1)]
        if isinstance(stat, NoNodeError):
            created, stat = yield [Create2(path, b"", state.shared_acl, 0), SetData(path, b"", -1)]
            if not isinstance(created, (NodeExistsError, *_NOT_ALLOWED)):
                state.checked(created, wrote=False)
        if isinstance(stat, _NOT_ALLOWED):
            self._canary = None
            return
        state.checked(stat, wrote=False)
        self._canary = Canary(path, stat.mzxid, stat.ctime, life)
        self._written_at = monotonic()

    def note_write(self, state: SessionState, client: Any) -> None:
        """Record that a majority has confirmed a request, and write the canary again if that is due.

        Only the connection's I/O thread may call this, so that the write cannot go to a server that is not checked yet.
        """
        self._zxid = client.last_zxid
        canary = self._canary
        if canary is None or monotonic() < self._written_at + REWRITE_S:
            return
        self._written_at = monotonic()
        path = _canary_path(state, client.last_zxid)

        def on_replies(replies: list[Any]) -> None:
            (stat,) = replies
            if not isinstance(stat, Exception):
                self._canary = Canary(path, stat.mzxid, stat.ctime, canary.life)

        send(client, [SetData(path, b"", -1)], on_replies)


def _is_lost(state: SessionState, canary: Canary | None, life: str) -> Operation[bool]:
    """Return whether the ensemble lacks the write of ``canary``. Znodes that were made anew are reported elsewhere."""
    if canary is None or canary.life != life:
        return False
    (stat,) = yield [Exists(canary.path, None)]
    if isinstance(stat, NoAuthError):
        return False
    if state.checked(stat, wrote=False) is None:
        return True
    return bool(stat.mzxid < canary.zxid or stat.ctime != canary.created_ms)


def _canary_path(state: SessionState, zxid: int) -> str:
    return f"{state.space}/epoch-{(zxid >> 32) % CANARIES}"
