"""Remembers writes that ZooKeeper has confirmed to a client, so that their absence shows a restore.

A single server's zxids fall at a restore. Those of an ensemble do not: each election begins a new *epoch*, the upper
half of a zxid, and ZooKeeper does not tell how far an earlier epoch got. So a client of an ensemble writes a *witness*,
the empty persistent znode ``epoch-N``, and remembers the zxid of that write. A znode's last zxid never falls, unless
writes were lost. Each epoch has its own witness, so that later writes by other clients do not hide the loss.

A restored ensemble can repeat the number of a lost epoch. The witness then has another creation time, unless the backup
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

WITNESSES = 8
"""After this many epochs, a witness is used again. That can hide a loss, but never feigns one."""

REWRITE_S = 60.0
"""How often an active client writes its witness again. The witness does not show the loss of later writes."""

_NOT_ALLOWED = (NoAuthError, NoNodeError, QuotaExceededError, exceptions.InvalidACLError)
"""The errors of a client that may not create or write the witness. It goes on without one."""


class Witness(NamedTuple):
    """A confirmed write to the znode ``path``. ``life`` tells this namespace's znodes from ones that were made anew."""

    path: str
    zxid: int
    created_ms: int
    life: str


class Seen(NamedTuple):
    """The latest zxid that a client has seen, its last witness, and how many restores it had reported by then."""

    zxid: int
    witness: Witness | None
    restores: int


class SeenWrites:
    """What an engine's sessions have seen. A new session, in a forked child too, compares the server with it.

    The sessions' threads write here without a mutex. Every value was true once, so a race only leaves older evidence.
    """

    def __init__(self) -> None:
        self._zxid = 0
        self._witness: Witness | None = None
        self._written_at = -math.inf
        self._restores = 0

    def seen(self) -> Seen:
        """Return what the server must have.

        Call this before the request that makes the server catch up. Another session may write after that request, and
        a server that merely lags would seem to have lost that write.
        """
        restores = self._restores  # first, so that evidence which is being dropped never gets the new count
        return Seen(self._zxid, self._witness, restores)

    def shows_restore(self, state: SessionState, seen: Seen, zxid: int, life: str) -> Operation[bool]:
        """Return whether the server lacks a write of ``seen``. It has just logged a request, and is now at ``zxid``."""
        is_lost = zxid <= seen.zxid or (yield from _is_lost(state, seen.witness, life))
        # Another session may have reported this restore meanwhile, and have been used since. A second report would then
        # count as a later loss, and begin the recovery delay again.
        return is_lost and seen.restores == self._restores

    def forget(self) -> None:
        """Drop the evidence. Report the restore first, because the other sessions will rely on that report."""
        self._zxid = 0
        self._witness = None
        self._restores += 1

    def start_from(self, zxid: int) -> None:
        """Record the zxid of a server that has just been checked."""
        self._zxid = zxid

    def write_witness(self, state: SessionState, zxid: int, life: str) -> Operation[None]:
        """Replace the witness by one in the epoch of ``zxid``."""
        path = _witness_path(state, zxid)
        (stat,) = yield [SetData(path, b"", -1)]
        if isinstance(stat, NoNodeError):
            created, stat = yield [Create2(path, b"", state.shared_acl, 0), SetData(path, b"", -1)]
            if not isinstance(created, (NodeExistsError, *_NOT_ALLOWED)):
                state.checked(created, wrote=False)
        if isinstance(stat, _NOT_ALLOWED):
            self._witness = None
            return
        state.checked(stat, wrote=False)
        self._witness = Witness(path, stat.mzxid, stat.ctime, life)
        self._written_at = monotonic()

    def note_write(self, state: SessionState, client: Any) -> None:
        """Record that a majority has confirmed a request, and write the witness again if that is due.

        Only the connection's I/O thread may call this, so that the write cannot go to a server that is not checked yet.
        """
        self._zxid = client.last_zxid
        witness = self._witness
        if witness is None or monotonic() < self._written_at + REWRITE_S:
            return
        self._written_at = monotonic()
        path = _witness_path(state, client.last_zxid)

        def on_replies(replies: list[Any]) -> None:
            (stat,) = replies
            if not isinstance(stat, Exception):
                self._witness = Witness(path, stat.mzxid, stat.ctime, witness.life)

        send(client, [SetData(path, b"", -1)], on_replies)


def _is_lost(state: SessionState, witness: Witness | None, life: str) -> Operation[bool]:
    """Return whether the ensemble lacks the write of ``witness``. Znodes that were made anew are reported elsewhere."""
    if witness is None or witness.life != life:
        return False
    (stat,) = yield [Exists(witness.path, None)]
    if isinstance(stat, NoAuthError):
        return False
    if state.checked(stat, wrote=False) is None:
        return True
    return bool(stat.mzxid < witness.zxid or stat.ctime != witness.created_ms)


def _witness_path(state: SessionState, zxid: int) -> str:
    return f"{state.space}/epoch-{(zxid >> 32) % WITNESSES}"
