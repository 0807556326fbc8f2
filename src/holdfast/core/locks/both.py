"""Holding a lock of another library and one of holdfast together, while a fleet moves from the old one to the new one.

The old lock is acquired first. Both count towards one timeout, and either both are held or none.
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
"""How long to repeat the release of an old lock whose server cannot be reached."""


async def resolve(result: Any) -> Any:
    """Return a result, or await it first if it is awaitable."""
    return await result if inspect.isawaitable(result) else result


async def release_unused(lease: LeaseBase) -> None:
    """Release ``lease`` in order to roll back an unsuccessful attempt to acquire two locks together."""
    # If the engine does not confirm the release at once, the release is completed in the background.
    claim_state = lease._claim_state  # pyright: ignore[reportPrivateUsage]
    if type(claim_state) is ClaimState:
        await lease._session.undo(claim_state, 0.0)  # pyright: ignore[reportPrivateUsage]
    else:  # This is a sticky lease, which the client keeps for reuse, so `release` only hands it back to the client.
        with contextlib.suppress(HoldfastError):
            await resolve(lease.release())  # type: ignore[attr-defined]


class ForeignLease(Protocol):
    """A single acquisition of another library's lock, with methods to acquire, renew and release it."""

    marked: bool
    """Whether the server can tell this acquisition from all others, so that a late `undo` releases no later one."""

    async def acquire(self, timeout_s: float | None) -> bool:
        """Acquire the wrapped lock, which belongs to a third-party library, and return whether that succeeded in time.

        ``timeout_s=0`` does not wait. ``timeout_s=None`` uses that library's default timeout.
        """
        ...

    async def renew(self) -> bool:
        """Renew this lock, which belongs to a library other than holdfast, if it can expire.
        Return False if it was lost.
        """
        ...

    async def release(self) -> None:
        """Release this lock, which belongs to a third-party library. Raises `LeaseLost` if the lock
        was lost while it was held.
        """
        ...

    async def undo(self) -> None:
        """Release this lock, which belongs to a library other than holdfast, to clean up after an interrupted call."""
        ...


class PairedLease(NamedTuple):
    """A lock of another library and a lease of holdfast, held together."""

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
    """Acquire another library's lock (``old``) and then holdfast's lock (by calling ``new``), to hold both together.

    Returns the lease of holdfast's lock, or None if either lock was not free in time. After a timeout or an
    error, neither lock is held.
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
            # The third-party library's lock (`old`) may have expired during the wait for holdfast's
            # lock, so renew or reacquire it.
            if lease is not None and (await old.renew() or await old.acquire(0)):
                held.push(_key(spec), PairedLease(session, old, lease), block)
                return lease
        except BaseException:
            if last(session, spec) is not pair_before:
                pop(session, spec, block)
            if lease is None and held.top(spec.key) is not lease_before:
                # The exception may have come after holdfast's lock was acquired but before `lease` was assigned. Look
                # the lease up, so that it is released.
                lease = held.top(spec.key)
            await _undo(session, old, lease)
            raise
        await _undo(session, old, lease)
        if lease is None:
            return None
        # Here the other library's lock expired while this client waited for holdfast's. Another client may hold it now
        # and be waiting for holdfast's lock, so let that client go first, and start again.


def last(session: Session, spec: LockSpec) -> PairedLease | None:
    """Return the pair of locks (another library's and holdfast's) that the current thread or task acquired most
    recently for ``spec``, or None if it holds no such pair.
    """
    pair: PairedLease | None = session.held_leases.top(_key(spec))
    return pair


def pop(session: Session, spec: LockSpec, block: object = None) -> PairedLease:
    """Remove and return the record of the current thread's or task's latest acquisition through `Both`.

    `Both` acquires two locks together: one from another library, and the holdfast lock ``spec``.
    """
    # If a `Both` object is passed as `block`, remove instead the pair that a `with` statement on that object acquired.
    # Raise `Misuse` if no such pair is held.
    try:
        pair: PairedLease = session.held_leases.pop(_key(spec), block)[0]
    except KeyError:
        raise Misuse(
            f"this thread or task does not hold both {spec.turnstile.address} and the old lock that Both() pairs "
            "it with"
        ) from None
    return pair


async def release(pair: PairedLease, release_new: Callable[[], Any], error: BaseException | None = None) -> None:
    """Release two locks that were held together: one of holdfast, and one of another library.

    The other library's lock is released even if the release of holdfast's lock fails.
    """
    try:
        await resolve(release_new())
    except BaseException as other:
        await _release_old(pair, other)
        raise
    await _release_old(pair, error)


async def _release_old(pair: PairedLease, error: BaseException | None) -> None:
    if pair.session.abandoned:
        # In a forked child, ``pair.old`` (the lock from another library) still belongs to the
        # parent and must not be released.
        return
    try:
        await pair.old.release()
    except Exception as trouble:
        if not isinstance(trouble, LeaseLost):
            _undo_later(pair.session, pair.old, trouble)
        if error is None:
            raise
        error.add_note(str(trouble))
    except BaseException:
        await _undo(pair.session, pair.old, None)
        raise


async def _undo(session: Session, old: ForeignLease, lease: Any) -> None:
    """Release a third-party library's lock (``old``) and the holdfast ``lease`` acquired with it, even if
    the caller is interrupted.
    """
    begun = False

    async def undo() -> None:
        nonlocal begun
        begun = True
        try:
            await old.undo()
        except Exception as trouble:
            _undo_later(session, old, trouble)

    interrupt: BaseException | None = None
    try:
        if lease is not None:
            await release_unused(lease)
    finally:
        try:
            # Try the release in this thread first, because some libraries' locks can only be released by the thread
            # that holds them. The loop below, which may use another thread, runs only if this is interrupted.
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


def _undo_later(session: Session, old: ForeignLease, error: Exception) -> None:
    """Log that releasing another library's lock failed with ``error``, and retry the release in the
    background if that is possible.
    """
    if old.marked:
        log.warning(
            "the release of the old lock (the third-party lock that was passed to Both) failed, retrying: %s", error
        )
        session.runtime.spawn(_repeat_undo(session, old), "holdfast-old-lock")
    else:
        log.warning(
            "the release of the old lock failed and is not retried (it is the third-party lock that was "
            "passed to Both): %s",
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
    """Raise `Misuse` if `Both` cannot hold the locks ``old`` and ``new`` together.

    That is the case if ``new`` is reentrant, or if both are the same lock.
    """
    if new._spec.reentrant:
        raise Misuse(
            "Both() cannot be reentrant, because the lock passed as old cannot be acquired twice: leave out "
            "reentrant=True on the new lock"
        )
    if type(old) is type(new) and old._client is new._client and old._spec.key == new._spec.key:
        raise Misuse(
            f"Both() needs two different locks, but old and new are the same lock, {new!r}: acquiring it twice "
            "would make it wait for itself"
        )


def _key(spec: LockSpec) -> str:
    return f"both {spec.key}"
