"""Applies ``max_waiters`` to one call: for a lock, a set of locks, a rate limit or a key of `once`.

`core.waiters` does the counting. A caller that has tried to `join` has to call `ListedCall.leave` however its wait
ends, and once more after an interrupt, which may have cut the first call short.
"""

from ..session import Session
from ..waiters import ListedCall
from .options import LockSpec
from .timeouts import report_refusal


def new_call(session: Session, spec: LockSpec) -> ListedCall:
    """Return the entry for a call of the running thread or task. It is not listed yet."""
    return ListedCall(session.waiters, spec.turnstile, spec.weight, spec.max_waiters)


def join(session: Session, spec: LockSpec, call: ListedCall, *, may_wait: bool) -> bool:
    """Return whether a call may go on, and list it if it ``may_wait``. Tell the hooks of a refusal."""
    # In a spike most calls are refused by the first check, and each microsecond of theirs delays the holder. So they
    # are never listed.
    if not call.is_refused():
        if not may_wait:
            return True
        call.join()
        if not call.is_refused():  # or else another thread has taken the last place
            return True
        call.leave()  # before the hooks, which may be slow
    report_refusal(session, spec.turnstile, spec.weight, spec.ttl_s)
    return False
