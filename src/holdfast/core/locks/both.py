"""Holds an old lock, of another library, and a new one, of holdfast: both or neither. The old one is taken first."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from ..._util.messages import get_logger
from ...errors import HoldfastError, LeaseLost, Misuse
from ...model import NEVER_S
from ..claim_state import ClaimState
from ..session import CLEANUP_S, Session
from .lease import LeaseBase
from .options import LockSpec, check_timeout

log = get_logger("holdfast.both")

RELEASE_OLD_FOR_S = 600.0
"""How long a failed release of the old lock is repeated."""


async def resolve(result: Any) -> Any:
    """Return ``result``, awaited if it is awaitable."""
    return await result if inspect.isawaitable(result) else result


async def release_unused(lease: LeaseBase) -> None:
    """Release a lease that was never given to the application."""
    # A timeout of 0 tries once, and then in the background.
    claim_state = lease._claim_state  # pyright: ignore[reportPrivateUsage]
    if type(claim_state) is ClaimState:
        await lease._session.undo(claim_state, 0.0)  # pyright: ignore[reportPrivateUsage]
    else:
        # The release of a sticky lease normally sends nothing.
        with contextlib.suppress(HoldfastError):
            await resolve(lease.release())  # type: ignore[attr-defined]


class ForeignLease(Protocol):
    """One acquisition of the old lock."""

    marked: bool
    """Whether the server stores a mark of this acquisition, so that a repeated release frees nobody else's."""

    async def acquire(self, timeout_s: float | None) -> bool:
        """Return whether the lock was acquired in time. 0 does not wait, and None is the library's default."""
        ...

    async def renew(self) -> bool:
        """Renew the lock, and return False if it was lost."""
        ...

    async def release(self) -> None:
        """Release the lock. Raises `LeaseLost` if it was lost."""
        ...

    async def undo(self) -> None:
        """Release the lock after an acquisition that failed or was interrupted."""
        ...


class PairedLease(NamedTuple):
    """An old and a new lock that are held together."""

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
    """Acquire both locks within one timeout, and return the new lease. After None or an error, neither is held.

    ``new`` takes a timeout and acquires the new lock. ``block`` is the context manager, in a ``with`` statement.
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
            # The old lock may have expired meanwhile. Renewing it takes time, in which the new one may end.
            if lease is not None and (await old.renew() or await old.acquire(0)) and lease.is_held:
                held.include(spec.key, held.push(_key(spec), PairedLease(session, old, lease), block))
                return lease
        except BaseException:
            if last(session, spec) is not pair_before:
                pop(session, spec, block)
            if lease is None and held.top(spec.key) is not lease_before:
                # An interrupt can arrive after the lock was acquired, but before `lease` was assigned.
                lease = held.top(spec.key)
            await _undo(session, old, lease)
            raise
        # A retry must take the old lock first again, or two clients could deadlock.
        await _undo(session, old, lease)
        if lease is None or left_s() == 0:
            return None


def last(session: Session, spec: LockSpec) -> PairedLease | None:
    """Return the pair that the current thread or task acquired last, if it holds one."""
    pair: PairedLease | None = session.held_leases.top(_key(spec))
    return pair


def not_released_by(session: Session, spec: LockSpec, block: object) -> Any:
    """Return the holdfast lease with which the ``with`` statement of ``block`` began, if it was released by hand."""
    pair: PairedLease | None = session.held_leases.not_released_by(_key(spec), block)
    return pair and pair.lease


def pop(session: Session, spec: LockSpec, block: object = None) -> PairedLease:
    """Forget a pair of the current thread or task, and return it to be released. Raises `Misuse` if it holds none."""
    try:
        pair: PairedLease = session.held_leases.pop(_key(spec), block)[0]
    except KeyError:
        raise Misuse(
            f"cannot release {spec.turnstile.address} and the lock that Both() combines it with: this thread "
            "or task does not hold both locks"
        ) from None
    return pair


async def release(pair: PairedLease, release_new: Callable[[], Any], error: BaseException | None = None) -> None:
    """Release the new lock, and then the old one even if that failed.

    ``error`` is the exception that the caller is handling. After an exception, a failure of the second release becomes
    a note on it.
    """
    try:
        await resolve(release_new())
    except BaseException as other:
        await _release_old(pair, other)
        raise
    await _release_old(pair, error)


async def _release_old(pair: PairedLease, error: BaseException | None) -> None:
    if pair.session.abandoned:
        # In a forked child, the old lock still belongs to the parent.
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
    """Release both locks after a failed acquisition. No interrupt stops this."""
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
            # Some libraries let only the holding thread release. After an interrupt, it is tried again below.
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
    """Log a failed release of the old lock, and repeat it in the background if that is safe."""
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
    """Raise `Misuse` if ``new`` is reentrant, or if both are the same lock."""
    if new._spec.reentrant:
        raise Misuse("the second lock passed to Both() cannot be reentrant: create that lock without reentrant=True")
    if type(old) is type(new) and old._client is new._client and old._spec.key == new._spec.key:
        raise Misuse(
            f"Both() needs two different locks, but old and new are the same lock, {new!r}: acquiring it twice "
            "would make it wait for itself"
        )


def _key(spec: LockSpec) -> str:
    return f"both {spec.key}"
