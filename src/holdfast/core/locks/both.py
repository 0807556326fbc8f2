"""Holds two locks at once, one from another library and one from holdfast. This lets a running system
migrate to holdfast gradually.

The other library's lock is called the old lock, and is acquired first. One timeout covers both locks. The caller ends
up with either both or neither.
"""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from ...errors import HoldfastError, LeaseLost, Misuse
from ...messages import get_logger
from ...model import NEVER_S
from ..claim_state import ClaimState
from ..session import CLEANUP_S, Session
from .lease import LeaseBase
from .options import LockSpec, check_timeout

log = get_logger("holdfast.both")

RELEASE_OLD_FOR_S = 600.0
"""How many seconds to keep retrying the release of another library's lock while that lock's server is unreachable."""


async def resolve(result: Any) -> Any:
    """Await ``result`` if it is awaitable, and return its value. Otherwise return ``result`` unchanged."""
    return await result if inspect.isawaitable(result) else result


async def release_unused(lease: LeaseBase) -> None:
    """Release a ``lease`` that was acquired but never given to the application.

    This is the cleanup after a failed attempt to acquire two locks together.
    """
    # The timeout of 0.0 means that we try only once to release the lease. If the release fails, it is
    # retried in the background.
    claim_state = lease._claim_state  # pyright: ignore[reportPrivateUsage]
    if type(claim_state) is ClaimState:
        await lease._session.undo(claim_state, 0.0)  # pyright: ignore[reportPrivateUsage]
    else:
        # No timeout is needed here. With the option `sticky=True`, the client keeps the lease for reuse, so `release()`
        # normally does not contact the server.
        with contextlib.suppress(HoldfastError):
            await resolve(lease.release())  # type: ignore[attr-defined]


class ForeignLease(Protocol):
    """A single acquisition of another library's lock, with methods to acquire, renew and release it."""

    marked: bool
    """Whether the lock's server stores a unique mark, such as a random token, for this acquisition.

    If so, a failed release is safe to retry: it cannot free the lock after someone else has acquired it.
    """

    async def acquire(self, timeout_s: float | None) -> bool:
        """Acquire the wrapped lock, which belongs to a third-party library, and return whether that succeeded in time.

        ``timeout_s=0`` does not wait. ``timeout_s=None`` uses that library's default timeout.
        """
        ...

    async def renew(self) -> bool:
        """Renew this third-party lock, and return False if it was lost. A lock that never expires needs no renewal."""
        ...

    async def release(self) -> None:
        """Release the third-party lock that this adapter wraps. Raises `LeaseLost` if the lock
        was lost while it was held.
        """
        ...

    async def undo(self) -> None:
        """Release the wrapped third-party lock, to roll back an acquisition that failed or was interrupted partway."""
        ...


class PairedLease(NamedTuple):
    """Two locks that an application holds together while it migrates to holdfast: its previous library's
    lock, and a holdfast lock.
    """

    session: Session
    old: ForeignLease
    lease: Any


async def acquire(
    session: Session,
    spec: LockSpec,
    old: ForeignLease,
    new: Callable[[float | None], Any],
    timeout_s: float | None,
    block: object = None,
) -> Any:
    """Acquire another library's lock and then a holdfast lock, in order to hold both.

    Return the holdfast lease, or None if either lock was not free in time. After a timeout or an
    error, neither lock is held.

    - ``old`` is the other library's lock, which the application is migrating away from.
    - ``new`` is a function that takes a timeout and acquires the holdfast lock.
    - ``spec`` has the name and options of the holdfast lock.
    - ``block`` is the context manager, if a ``with`` statement is acquiring the locks.
    """
    check_timeout(timeout_s)
    now = session.runtime.now
    until = NEVER_S if timeout_s is None else now() + timeout_s

    def left_s() -> float | None:
        return None if timeout_s is None else max(0.0, until - now())

    held = session.held_leases
    pair_before, lease_before = last(session, spec), held.top(spec.key)
    while True:
        lease: Any = None
        try:
            if not await old.acquire(left_s()):
                return None
            lease = await resolve(new(left_s()))
            # An application that is migrating to holdfast needs both its old library's lock and the new one. The old
            # lock may have expired while we waited for the new one, so renew or reacquire it. That takes time, in which
            # the new one may have ended.
            if lease is not None and (await old.renew() or await old.acquire(0)) and lease.is_held:
                held.include(spec.key, held.push(_key(spec), PairedLease(session, old, lease), block))
                return lease
        except BaseException:
            if last(session, spec) is not pair_before:
                pop(session, spec, block)
            if lease is None and held.top(spec.key) is not lease_before:
                # An exception such as KeyboardInterrupt can arrive after the lock was acquired but before `lease` was
                # assigned. Find the lease among those that are held, so that `_undo` releases it.
                lease = held.top(spec.key)
            await _undo(session, old, lease)
            raise
        # We need two locks at once, and at least one is missing. Release whatever we hold. A retry must take the other
        # library's lock, `old`, first again, or two clients could deadlock.
        await _undo(session, old, lease)
        if lease is None or left_s() == 0:
            return None


def last(session: Session, spec: LockSpec) -> PairedLease | None:
    """Return the pair of locks that the current thread or task acquired last for ``spec``, or None if it holds none.

    An application that is migrating to holdfast takes locks in pairs: its previous library's lock, and
    the holdfast lock ``spec``.
    """
    pair: PairedLease | None = session.held_leases.top(_key(spec))
    return pair


def not_released_by(session: Session, spec: LockSpec, block: object) -> Any:
    """Return the holdfast lease with which the ``with`` statement of ``block`` began, if it was released by hand."""
    pair: PairedLease | None = session.held_leases.not_released_by(_key(spec), block)
    return pair and pair.lease


def pop(session: Session, spec: LockSpec, block: object = None) -> PairedLease:
    """Record that the current thread or task no longer holds a pair of locks: one from holdfast
    and one from another library.

    Return the pair, which the caller must then release. Raises `Misuse` if the pair is not held.
    """
    try:
        pair: PairedLease = session.held_leases.pop(_key(spec), block)[0]
    except KeyError:
        raise Misuse(
            f"cannot release {spec.turnstile.address} and the lock that Both() combines it with: this thread "
            "or task does not hold both locks"
        ) from None
    return pair


async def release(pair: PairedLease, release_new: Callable[[], Any], error: BaseException | None = None) -> None:
    """Release the two locks that an application holds while it migrates to holdfast from another library.

    First call ``release_new`` to release the holdfast lock. Then release the old library's
    lock, even if that call failed.

    ``error`` is an exception that the caller is already handling, if any. If the second release fails after an earlier
    exception, the failure is added to that exception as a note instead of being raised.
    """
    try:
        await resolve(release_new())
    except BaseException as other:
        await _release_old(pair, other)
        raise
    await _release_old(pair, error)


async def _release_old(pair: PairedLease, error: BaseException | None) -> None:
    if pair.session.abandoned:
        # This process is a forked child. The third-party lock `pair.old` still belongs to the
        # parent, so do not release it.
        return
    try:
        await pair.old.release()
    except Exception as trouble:
        if not isinstance(trouble, LeaseLost):
            _handle_failed_undo(pair.session, pair.old, trouble)
        if error is None:
            raise
        error.add_note(str(trouble))
    except BaseException:
        await _undo(pair.session, pair.old, None)
        raise


async def _undo(session: Session, old: ForeignLease, lease: Any) -> None:
    """Release both locks after a failed attempt to acquire them together. Ctrl-C or a cancellation
    does not stop this cleanup.

    ``old`` is a lock from another library. ``lease`` is the lease on a holdfast lock, or None if
    that lock was not acquired.
    """
    begun = False

    async def undo() -> None:
        nonlocal begun
        begun = True
        try:
            await old.undo()
        except Exception as trouble:
            _handle_failed_undo(session, old, trouble)

    interrupt: BaseException | None = None
    try:
        if lease is not None:
            await release_unused(lease)
    finally:
        try:
            # Release the other library's lock in the current thread, because some libraries let only the holding thread
            # do so. If Ctrl-C or a cancellation interrupts this call, it is retried below, possibly in another thread.
            await undo()
        except BaseException as error:
            interrupt, begun = error, False
        while not begun:
            try:
                await session.runtime.shield(undo(), CLEANUP_S)
            except Exception:
                raise
            except BaseException as error:
                interrupt = error
    if interrupt is not None:
        raise interrupt


def _handle_failed_undo(session: Session, old: ForeignLease, error: Exception) -> None:
    """Log ``error``, a failure to release the third-party lock ``old``. Retry in the background if that is safe.

    A retry is safe only if the lock's server checks who is releasing the lock. Otherwise it could free a lock
    that someone else now holds.
    """
    if old.marked:
        log.warning(
            "could not release the first of the two locks passed to Both(), and will try again: %s",
            error,
        )
        session.runtime.spawn(_repeat_undo(session, old), "holdfast-old-lock")
    else:
        log.warning(
            "could not release the first of the two locks passed to Both(), so that lock may still be held: %s",
            error,
        )


async def _repeat_undo(session: Session, old: ForeignLease) -> None:
    until = session.runtime.now() + RELEASE_OLD_FOR_S
    while session.runtime.now() < until and not session.renewer.closing:
        await session.runtime.sleep(1.0)
        with contextlib.suppress(Exception):
            await old.undo()
            return


def check_pair(old: Any, new: Any) -> None:
    """Check that the locks ``old`` and ``new`` can be combined in a `Both`, which holds two locks together during a
    migration from one to the other.

    Raise `Misuse` if ``new`` is reentrant, or if both are the same lock.
    """
    if new._spec.reentrant:
        raise Misuse("the second lock passed to Both() cannot be reentrant: create that lock without reentrant=True")
    if type(old) is type(new) and old._client is new._client and old._spec.key == new._spec.key:
        raise Misuse(
            f"Both() needs two different locks, but old and new are the same lock, {new!r}: acquiring it twice "
            "would make it wait for itself"
        )


def _key(spec: LockSpec) -> str:
    return f"both {spec.key}"
