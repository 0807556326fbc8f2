"""Watches the leases that an event loop left behind, and reports their loss.

Nothing renews such a lease. Until it expires it is still held, and a later loop may release it.
"""

from __future__ import annotations

import contextlib
import threading
import time
import weakref

from ..core.claim_state import ClaimState
from ..core.session import Session
from ..errors import HoldfastError
from ..sync import last_release
from .tasks import runtime_of

POLL_S = 0.05

WHY = (
    "the event loop that acquired it has ended, or has cancelled holdfast's tasks; release a lease before that, or use "
    "the blocking client, whose leases need no loop"
)

_watched: weakref.WeakSet[Session] = weakref.WeakSet()


def watch(session: Session) -> None:
    """Report the leases of ``session`` as lost when they expire, since its renewer has stopped."""
    if session.claim_states and not session.renewer.closing and session not in _watched:
        _watched.add(session)
        with contextlib.suppress(RuntimeError):  # no thread can be started while the interpreter shuts down
            threading.Thread(target=_watch, args=(session,), name="holdfast-stranded", daemon=True).start()


def lose_all(session: Session) -> None:
    """Report all leases of ``session`` as lost now, since its connections are being closed."""
    if not session.renewer.closing:
        claim_states = list(session.claim_states.values())
        _lose(session, claim_states)
        session.renewer.unreleased.update({one.claim.id: one for one in claim_states})  # for the end of the process


def _watch(session: Session) -> None:
    capabilities = session.engine.capabilities
    while session.claim_states and not session.renewer.closing:
        now, loop_is_over = session.runtime.now(), runtime_of(session).is_over()
        over = [
            one
            for one in list(session.claim_states.values())
            if one.is_over(now) or now >= one.hold_until or (loop_is_over and (capabilities.tied or not one.admitted))
        ]
        _lose(session, over)
        if over and capabilities.scope == "fleet":  # a claim that lives on a connection may never expire
            with contextlib.suppress(HoldfastError):
                last_release.leave(session.engine, over)
                for claim_state in over:
                    session.renewer.confirm_release(claim_state)
        time.sleep(POLL_S)
    _watched.discard(session)


def _lose(session: Session, claim_states: list[ClaimState]) -> None:
    renewer = session.renewer
    for claim_state in claim_states:
        renewer.lose(claim_state, WHY)
    renewer.warnings.write_all()
