"""Watches the leases that an event loop left behind, and reports their loss.

Nothing renews such a lease, unless the loop goes on and the client makes another claim.
Until it expires it is still held, and a later loop may release it.
"""

import contextlib
import time
import weakref

from .._clients import last_release
from .._insides import executor_calls
from .._insides.threads_and_tasks import ThreadOrTask
from .._util.contexts import BackgroundThread
from ..core.claim_state import ClaimState
from ..core.lifecycle import Lifecycle
from ..core.renewal.renewer import CLOSED
from ..core.session import Session
from ..errors import HoldfastError
from .tasks import runtime_of

POLL_S = 0.05

WHY = (
    "the event loop that acquired it has ended, or has cancelled holdfast's tasks; release a lease before that, or use "
    "the blocking client, whose leases need no loop"
)

_watched: weakref.WeakSet[Session] = weakref.WeakSet()


def watch(session: Session) -> None:
    """Report the leases of ``session`` as lost when they expire, since its renewer has stopped."""
    session.drop_finalizer()  # the loop is probably ending, and could no longer close anything
    if session.claim_states and not session.lifecycle.closing and session not in _watched:
        _watched.add(session)
        with contextlib.suppress(RuntimeError):  # no thread can be started while the interpreter shuts down
            BackgroundThread(target=_watch, args=(session,), name="holdfast-stranded", daemon=True).start()


def recover(lifecycle: Lifecycle, cancelled: object) -> None:
    """Go on after other code has cancelled a background task. The event loop may be ending.

    ``cancelled`` is that task's coroutine, or None if its cancellation has ended the link.
    """
    session = lifecycle.session()
    if lifecycle.closing or not isinstance(session, Session):
        return
    if cancelled is not None:
        session.renewer.recover(cancelled)
        watch(session)
        return
    # The connections are being closed, which ends the leases on some engines. The end of the process releases the rest.
    session.drop_finalizer()
    for claim_state in list(session.registry.claim_states.values()):
        if claim_state.admitted:
            session.registry.revoke(claim_state, why=WHY)
        else:
            session.registry.drop(claim_state, why=WHY)
    session.registry.warnings.write_all()


def release(session: Session, closer: ThreadOrTask) -> None:
    """Release, over a new link, what a closed client has on a loop that does not run. This blocks."""
    session.drop_finalizer()
    session.lifecycle.closing = True
    closing = last_release.Closing(session, closer, executor_calls.cut_off_from)
    closing.tell_holders()
    if runtime_of(session).is_over():  # otherwise the holders and their callbacks wait for the loop
        closing.wait()
    closing.release_unused()
    for claim_state in list(session.claim_states.values()):
        session.registry.drop(claim_state, why=CLOSED)
    if session.renewer.helper_process is not None:
        session.renewer.helper_process.dismiss()
    # The newest claims leave first, so that a release does not admit another claim of this client.
    if unreleased := list(session.registry.unreleased.values())[::-1]:
        with contextlib.suppress(HoldfastError):  # then they expire
            last_release.leave(session.engine, unreleased)
            for claim_state in unreleased:
                session.registry.confirm_release(claim_state)


def _watch(session: Session) -> None:
    capabilities = session.engine.capabilities
    while session.claim_states and not session.lifecycle.closing:
        over = _ended_claims(session)
        for claim_state in over:
            session.registry.lose(claim_state, WHY)
        session.registry.warnings.write_all()
        if over and capabilities.scope == "fleet":  # a claim that lives on a connection may never expire
            with contextlib.suppress(HoldfastError):
                last_release.leave(session.engine, over)
                for claim_state in over:
                    session.registry.confirm_release(claim_state)
        time.sleep(POLL_S)
    _watched.discard(session)


def _ended_claims(session: Session) -> list[ClaimState]:
    """Return the claims that have expired, or that have ended with their event loop."""
    now = session.runtime.now()
    loop_is_over = runtime_of(session).is_over()
    ended: list[ClaimState] = []
    for claim_state in list(session.claim_states.values()):
        has_expired = claim_state.is_over(now) or now >= claim_state.validity.hold_until
        # A waiter's task ends with the loop, and so does the connection that a tied lease lives on.
        needs_loop = session.engine.capabilities.tied or not claim_state.admitted
        if has_expired or (loop_is_over and needs_loop):
            ended.append(claim_state)
    return ended
