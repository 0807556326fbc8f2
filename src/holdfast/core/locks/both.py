"""Holds an old lock, of another library, and a new one, of holdfast: both or neither. The old one is taken first."""

# pyright: reportPrivateUsage=false

import contextlib
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol, cast

from ..._runtime.blocks import Block, BlockManager
from ..._util.messages import get_logger
from ...errors import AcquireTimeout, HoldfastError, LeaseLost, Misuse, add_wait
from ..claim_state import ClaimState
from ..ownership import releasing
from ..ownership.held_leases import HeldLeases
from ..session import CLEANUP_S, Session
from .lease import LeaseBase
from .nesting import strategy_for
from .options import USED_UP_S, LockSpec, lock_deadline, timeout_until

log = get_logger("holdfast.both")

RELEASE_OLD_FOR_S = 600.0
"""How long a failed release of the old lock is repeated."""


async def resolve[T](result: Awaitable[T] | T) -> T:
    """Return the result of a method of either API: that of the asyncio API must be awaited first."""
    if inspect.isawaitable(result):
        return await cast("Awaitable[T]", result)
    return result  # pyright: ignore[reportReturnType]


async def release_unused(lease: LeaseBase) -> None:
    """Release a lease that was never given to the application."""
    claim_state = lease._claim_state
    if len(lease._shares) > 1:  # the claim is borrowed, as from a transaction that keeps it
        lease._give_up()
    elif type(claim_state) is ClaimState:
        await lease._session.undo(claim_state, 0.0)  # this tries once, and then goes on in the background
    else:
        # The release of a sticky lease normally sends nothing.
        with contextlib.suppress(HoldfastError):
            await resolve(lease.release())  # type: ignore[attr-defined]


class ForeignLease(Protocol):
    """One acquisition of the old lock."""

    knows_its_holder: bool
    """Whether the server stores an id of this acquisition, so that a repeated release frees nobody else's."""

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


class _NewLocksClient(Protocol):
    _held_leases: HeldLeases

    @property
    def session(self) -> Session: ...


class NewLock[L_co: LeaseBase](Protocol):
    """The holdfast lock of a pair: a `Lock` of either API."""

    _spec: LockSpec

    @property
    def _client(self) -> _NewLocksClient: ...

    def acquire(self, timeout_s: float | None = None) -> Awaitable[L_co] | L_co: ...


@dataclass(slots=True)
class PairedLease[L: LeaseBase]:
    """An old and a new lock that are held together."""

    session: Session
    old: ForeignLease
    lease: L
    is_released: bool = False
    """Whether the release of the old lock has begun."""

    @property
    def _is_lost(self) -> bool:
        return self.lease._is_lost


async def wait[L: LeaseBase](
    new: NewLock[L],
    old: ForeignLease,
    timeout_s: float | None,
    *,
    block: Block | None = None,
    manager: BlockManager | None = None,
) -> L:
    """Do as `acquire` does, but raise `AcquireTimeout`. The default of ``timeout_s`` is the option of ``new``."""
    if timeout_s is None:
        timeout_s = new._spec.timeout_s
    # This raises `Misuse` if the caller would wait for itself. It must come first: the old lock would just hang.
    strategy_for(new._client.session, new._spec, timeout_s, in_block=block is not None)
    now = new._client.session.runtime.now
    asked_at = now()
    try:  # `timed_wait` would run code after the acquisition, where an interrupt leaves both locks held
        lease = await acquire(new, old, new.acquire, timeout_s, block=block, manager=manager)
        if lease is None:
            raise AcquireTimeout(
                f"{new._spec.turnstile.address} was not acquired: timed out waiting for 'old', the first of the "
                "two locks in Both(old, new)"
            )
    except AcquireTimeout as error:
        add_wait(error, now() - asked_at)
        raise
    return lease


async def acquire[L: LeaseBase](
    new: NewLock[L],
    old: ForeignLease,
    take_new: Callable[[float | None], Awaitable[L | None] | L | None],
    timeout_s: float | None,
    *,
    block: Block | None = None,
    manager: BlockManager | None = None,
) -> L | None:
    """Acquire both locks within one timeout, and return the new lease. After None or an error, neither is held.

    ``take_new`` takes a timeout and acquires the lock ``new``. ``block`` is that of ``manager``, if that is entered.
    """
    session = new._client.session
    give_up_at = lock_deadline(session.runtime, timeout_s)
    left_s = partial(timeout_until, session.runtime, give_up_at)
    held = session.held_leases
    pair_key, _ = key_and_name(new._spec)
    held_before = held.leases(new._spec.key)
    while True:
        lease: L | None = None
        try:
            old_timeout_s = left_s()
            if not await old.acquire(0.0 if old_timeout_s == USED_UP_S else old_timeout_s):
                return None
            lease = await resolve(take_new(left_s()))
            if lease is not None:
                # A transaction must not keep the second lock without the first, which would invert their order.
                lease._follower = None
                # The old lock may have expired during the wait for the new one.
                has_old = await old.renew() or await old.acquire(0)
                # And that request took time, in which the new lock may have ended.
                if has_old and lease.is_held:
                    held.push(pair_key, PairedLease(session, old, lease), block, manager)
                    if block is not None:
                        held.begin_lease_block(lease, block)
                    return lease
        except BaseException:
            held.forget(pair_key, lambda pair: isinstance(pair, PairedLease) and pair.old is old)
            if block is not None:
                block.end()
            # An interrupt can arrive after the new lock was acquired, but before `lease` was assigned.
            # Search only then: the search reads the clock, where a second interrupt would skip the undoing.
            if lease is None:
                held_now = (found for found in held.leases(new._spec.key) if isinstance(found, LeaseBase))
                just_acquired = (found for found in held_now if found not in held_before)
                await _undo(session, old, next(just_acquired, None))
            else:
                await _undo(session, old, lease)
            raise
        # A retry must take the old lock first again, or two clients could deadlock.
        await _undo(session, old, lease)
        if lease is None or session.runtime.now() >= give_up_at:
            return None


def settle[L: LeaseBase](new: NewLock[L]) -> PairedLease[L]:
    """Return the pair that a call of ``release()`` means. Raises as `releasing.settle` does."""
    key, name = key_and_name(new._spec)
    return cast("PairedLease[L]", releasing.settle(new._client._held_leases, key, name))


async def release[L: LeaseBase](
    pair: PairedLease[L], release_new: Callable[[], object], error: BaseException | None = None
) -> None:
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


async def _release_old[L: LeaseBase](pair: PairedLease[L], error: BaseException | None) -> None:
    # In a forked child, the old lock still belongs to the parent. And a second release could free the next holder's.
    if pair.session.abandoned or pair.is_released:
        return
    if pair.lease._after_threads(partial(_release_old_late, pair)):
        pair.is_released = True
        return
    try:
        pair.is_released = True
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


async def _release_old_late[L: LeaseBase](pair: PairedLease[L]) -> None:
    """Release the old lock after the threads of a cancelled block. No caller is left to get an error."""
    try:
        await pair.old.release()
    except Exception as trouble:
        if not isinstance(trouble, LeaseLost):
            _handle_failed_undo(pair.session, pair.old, trouble)


async def _undo(session: Session, old: ForeignLease, lease: LeaseBase | None) -> None:
    """Release both locks after a failed acquisition. An interrupt does not stop this, and is raised at the end."""
    has_begun = False

    async def undo_old() -> None:
        nonlocal has_begun
        has_begun = True
        try:
            await old.undo()
        except Exception as trouble:
            _handle_failed_undo(session, old, trouble)

    interrupt: BaseException | None = None
    try:
        if lease is not None:
            await release_unused(lease)
    finally:
        # The first attempt is made in the caller's thread, since some libraries let only the holding thread release.
        try:
            await undo_old()
        except BaseException as error:
            interrupt = error
            has_begun = False
        # After an interrupt it is repeated under a shield. Another interrupt may come before the shield has started it.
        while not has_begun:
            try:
                await session.runtime.shield(undo_old(), CLEANUP_S)
            except Exception:
                raise
            except BaseException as error:
                interrupt = error
    if interrupt is not None:
        raise interrupt


def _handle_failed_undo(session: Session, old: ForeignLease, error: Exception) -> None:
    """Log a failed release of the old lock, and repeat it in the background if that is safe."""
    if old.knows_its_holder:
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
    while session.runtime.now() < until and not session.lifecycle.closing:
        await session.runtime.sleep(1.0)
        with contextlib.suppress(Exception):
            await old.undo()
            return


def check_pair[L: LeaseBase](old: Any, new: NewLock[L]) -> None:
    """Raise `Misuse` if ``new`` is reentrant, or if both are the same lock. ``old`` may be of any library."""
    if new._spec.reentrant:
        raise Misuse("the second lock passed to Both() cannot be reentrant: create that lock without reentrant=True")
    if type(old) is type(new) and old._client is new._client and old._spec.key == new._spec.key:
        raise Misuse(
            f"Both() needs two different locks, but old and new are the same lock, {new!r}: acquiring it twice "
            "would make it wait for itself"
        )


def key_and_name(spec: LockSpec) -> tuple[str, str]:
    """Return how `HeldLeases` and its messages call the pair whose new lock is ``spec``."""
    return f"both {spec.key}", f"both locks, {spec.turnstile.address} and the one that Both() combines it with"
