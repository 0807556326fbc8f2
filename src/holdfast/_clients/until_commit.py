"""The rule by which Django's transactions keep the locks of blocking clients. Only a program with Django loads this.

With ``ATOMIC_REQUESTS`` or an outer ``atomic()``, the commit comes after the lock's block. If the lock ended there, the
next holder could read the data without the changes. So a lock lasts until the end of each open transaction that was
used while it was held. A lock that no transaction has used ends at once, since keeping it could only cause deadlocks.

Each lease under the rule has a `_LeaseFollower`, which is asked before the lease ends. To keep the lock, the follower
gives a twin of the lease, the *keeper*, to a `_Hold`. The lease itself then ends as an inner one of a reentrant lock
does. `HeldLeases.lend` records the keeper, so that the transaction can acquire the lock again.
"""

# pyright: reportPrivateUsage=false

import weakref
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Protocol, cast

from .._insides.threads_and_tasks import ThreadOrTask
from .._orms.django_transactions import django_connections
from .._orms.django_use import OtherTransaction, OwnTransaction, StartingPoint
from .._util.messages import get_logger
from ..core import claim_layers
from ..core.locks import extending
from ..core.locks.lease import LeaseBase, _CertainTimeout
from ..core.locks.options import LockSpec
from ..core.patience import DEADLOCK_S, is_timeout_imposed
from ..core.session import Session
from ..errors import AcquireTimeout, HoldfastError, LeaseLost, Misuse, TooManyWaiters, add_cause
from ..model import NEVER_S, Turnstile

log = get_logger("holdfast.django")


class _BlockingLease(Protocol):
    def release(self) -> None: ...


class TransactionRule:
    """What the blocking API asks at the start of a wait, after an acquisition, and before it closes a client."""

    def is_in_transaction(self) -> bool:
        return bool(django_connections())

    def refuse_other_client(self, session: Session, spec: LockSpec, timeout_s: float | None, *, in_block: bool) -> None:
        """Raise `Misuse` if the caller would wait for a lock that its transaction keeps through another client."""
        hold = _hold_on(session, spec.turnstile, session.held_leases.thread_or_task())
        if hold is None or hold.keeper._session.held_leases is session.held_leases:
            return
        if not in_block and timeout_s == 0:
            return  # like `try_acquire`, this only asks whether the lock is free
        error = Misuse if in_block or timeout_s is None else _CertainTimeout
        raise error(
            f"this database transaction keeps {spec.turnstile.address} through another client until it ends, and would "
            "wait for itself: use one client for both acquisitions, or give the first one transaction=False if the "
            "lock protects no rows"
        )

    @contextmanager
    def limited_wait(self, spec: LockSpec, timeout_s: float | None) -> Generator[float | None]:
        """Yield the timeout for a wait inside a transaction. It has a default, and its error names the deadlock."""
        # A reader is never kept, but it waits for writers that are.
        may_wait_for_transaction = spec.transaction and spec.turnstile.kind in ("lock", "rwlock")
        if timeout_s == 0 or not may_wait_for_transaction:
            yield timeout_s
            return
        before = is_timeout_imposed.set(timeout_s is None)
        try:
            yield DEADLOCK_S if timeout_s is None else timeout_s
        except AcquireTimeout as error:
            if not error.held_back_s and not isinstance(error, TooManyWaiters):
                add_cause(
                    error,
                    "this may be a deadlock, if the holder waits for a lock or row of this database transaction: retry "
                    "the transaction, and take its locks together with hf.locks(), before it writes any row",
                )
            raise
        finally:
            is_timeout_imposed.reset(before)

    def follow(self, lease: LeaseBase, spec: LockSpec, *, always: bool = False) -> None:
        """Put a new lease under the rule, if its lock is exclusive. With ``always``, any open transaction keeps it."""
        session = lease._session
        thread_or_task = session.held_leases.thread_or_task()
        if len(lease._shares) > 1 and (hold := _hold_of(lease, thread_or_task)) is not None:
            hold.lend_to(lease, spec)
        if spec.is_exclusive and spec.transaction:
            lease._follower = _LeaseFollower(spec.key, thread_or_task, StartingPoint(counts_all=always))

    def follow_attached(self, lease: LeaseBase) -> None:
        """Put a lease from another process under the rule, if it is that of a mutex or a write lock."""
        claim_state = lease._claim_state
        if claim_state.turnstile.kind in ("lock", "rwlock"):
            self.follow(lease, LockSpec(claim_state.turnstile, claim_state.claim.weight))

    def follow_set(self, leases: Sequence[LeaseBase], specs: Sequence[LockSpec]) -> _SetFollower:
        """Put the leases of a set under the rule, and return the follower of the whole set."""
        for lease, spec in zip(leases, specs, strict=True):
            self.follow(lease, spec)
        return _SetFollower()

    def put_off(self, session: Session, close: Callable[[], None]) -> bool:
        """Have ``close`` called once the caller's transactions keep no lock of ``session``. Return False if none do."""
        held = session.held_leases
        thread_or_task = held.thread_or_task()
        # Closing also ends the leases that the caller has not released.
        for key in [*held.by_key]:
            for acquisition in held.acquisitions_by(key, thread_or_task):
                if isinstance(lease := acquisition.lease, LeaseBase) and lease._follower is not None:
                    lease._follower.before_release(lease)
        own = [hold for (holder, _, _), hold in [*_holds.items()] if holder is thread_or_task]
        keeping = [hold for hold in own if hold.keeper._session is session and hold.is_keeping]
        left = {id(hold) for hold in keeping}

        def close_after_last(ended: _Hold) -> None:
            left.discard(id(ended))
            if not left:
                close()

        for hold in keeping:
            hold.on_end = close_after_last
        return bool(keeping)


RULE = TransactionRule()


class _LeaseFollower:
    """The `Follower` of one lease, which ``thread_or_task`` has acquired at ``start``."""

    __slots__ = ("_key", "_start", "_thread_or_task")

    def __init__(self, key: str, thread_or_task: ThreadOrTask, start: StartingPoint) -> None:
        self._key = key
        self._thread_or_task = thread_or_task
        self._start = start

    def before_release(self, holder: LeaseBase) -> None:
        _keep_before_release([holder])

    def takes_over(self, holder: LeaseBase) -> bool:
        if not self._keep(holder):
            holder._follower = None  # the release that comes next need not ask again
            return False
        holder._session.held_leases.end_share(holder)
        return bool(holder._shares)  # another thread's transaction may have ended meanwhile, and left the release to us

    def _keep(self, lease: LeaseBase) -> bool:
        """Have the transactions that were used under ``lease`` keep its lock. Return whether there are any."""
        own, others = self._start.used_since()
        if not own and not others:
            return False
        # The release of a lost lease raises `LeaseLost`, which makes Django roll the transaction back.
        if id(lease) not in lease._shares or not lease._is_valid:
            return False
        for other in others:
            # Each has a hold of its own, since one may end before the next is counted.
            _Hold(lease).begin([other], self._key, self._thread_or_task)
        if own:
            thread_or_task = lease._session.held_leases.thread_or_task()
            if (hold := _hold_of(lease, thread_or_task)) is not None:
                hold.wait_for(own)  # one keeper is enough, and a loop would pile them up
            else:
                _Hold(lease).begin(own, self._key, thread_or_task)
        return True


def _keep_before_release(leases: Sequence[LeaseBase]) -> None:
    """Let transactions keep the locks of ``leases``. After an interrupt, also release them in the background."""
    try:
        _keep_all(leases)
    except BaseException:
        # The caller will not come to its release. If this is interrupted too, the locks stay held, which is safe.
        _keep_all(leases)
        for lease in leases:
            lease._give_up()
        raise


def _keep_all(leases: Sequence[LeaseBase]) -> None:
    for lease in leases:
        if isinstance(lease._follower, _LeaseFollower):
            lease._follower._keep(lease)


class _SetFollower:
    """The `Follower` of the leases of a set, each of which has its own."""

    def before_release(self, holder: Mapping[str, LeaseBase]) -> None:
        _keep_before_release([*holder.values()])

    def takes_over(self, holder: Mapping[str, LeaseBase]) -> bool:
        # If one lease is lost, the others are still kept.
        are_kept = [lease._follower is not None and lease._follower.takes_over(lease) for lease in holder.values()]
        return all(are_kept)


class _Hold:
    """A countdown that releases ``keeper`` when all the transactions and savepoints that keep its lock have ended."""

    def __init__(self, lease: LeaseBase) -> None:
        self.keeper = lease._twin()
        self.on_end: Callable[[_Hold], None] | None = None
        self._parts: set[_Part] = set()
        self._has_ended = False
        self._limited: list[tuple[LeaseBase, float]] = []
        """The leases that share the claim although they have a time limit of their own, and when each is to end."""

    @property
    def is_keeping(self) -> bool:
        return id(self.keeper) in self.keeper._shares and self.keeper._is_valid

    def begin(
        self, transactions: Sequence[OwnTransaction | OtherTransaction], key: str, thread_or_task: ThreadOrTask
    ) -> None:
        """Keep the lock for these transactions of ``thread_or_task``. The caller's lease must still have its share."""
        keeper = self.keeper
        session = keeper._session
        shares = keeper._shares
        turnstile = keeper._claim_state.turnstile
        # The share comes after the callbacks that remove it, so an interrupt cannot leave the lock held for ever.
        self.wait_for(transactions)
        shares.append(id(keeper))
        if self._has_ended:  # another thread's transaction has ended, perhaps before the share was there
            keeper._give_up()
            return
        session.held_leases.lend(key, keeper, self, "block", thread_or_task)
        _holds[thread_or_task, session.engine.identity, turnstile.address] = self

    def wait_for(self, transactions: Sequence[OwnTransaction | OtherTransaction]) -> None:
        for transaction in transactions:
            part = _Part(self)
            try:
                self._parts.add(part)
                transaction.tell_end(part)
            except BaseException:
                self._parts.discard(part)  # after an interrupt, this end may never be told
                raise

    def lend_to(self, lease: LeaseBase, spec: LockSpec) -> None:
        """Give a new acquisition, which shares the kept claim, as much time as a claim of its own would have had."""
        session = lease._session
        limit_s = min(spec.max_hold_s or NEVER_S, NEVER_S if spec.renew else spec.ttl_s)
        until = session.runtime.now() + limit_s
        # Any further share is an outer acquisition of a reentrant lock, whose limit applies to the inner ones.
        if lease._ends_by_itself and len(lease._shares) == 2:
            with suppress(LeaseLost):  # the caller learns that from its lease
                extending.move_end(session, lease, until)
        if until != NEVER_S:
            self._limited = [*self._unreleased(), (lease, until)]

    def _unreleased(self) -> list[tuple[LeaseBase, float]]:
        return [(lease, until) for lease, until in self._limited if id(lease) in lease._shares]

    def end(self, part: _Part) -> None:
        """Count one end, and release the keeper after the last. Log a warning if the lock was lost meanwhile."""
        self._parts.discard(part)
        if self._parts or self._has_ended:
            return
        self._has_ended = True
        try:
            cast(_BlockingLease, self.keeper).release()
            self._apply_limits()
        except HoldfastError as error:
            log.warning(
                "the lock %s may have been lost before the end of the database transaction that it was protecting: %s",
                self.keeper._claim_state.turnstile.address,
                error,
            )
        finally:
            if self.on_end is not None:
                self.on_end(self)

    def _apply_limits(self) -> None:
        """Let the claim expire if it now belongs to leases with a time limit. Their holders may never release them."""
        limited = self._unreleased()
        if not any(lease._shares[:1] == [id(lease)] for lease, _ in limited):
            return
        session = self.keeper._session
        claim_state = limited[0][0]._held_claim_state()
        last_end = max(max(until, lease._extended_until) for lease, until in limited)
        session.registry.carry_out(claim_state, claim_layers.end_by(claim_state, last_end))
        if (helper := session.renewer.helper_process) is not None and claim_state.is_renewed:
            helper.update(claim_state)


class _Part:
    """One transaction or savepoint for whose end ``hold`` waits."""

    __slots__ = ("_hold",)

    def __init__(self, hold: _Hold) -> None:
        self._hold = hold

    def end(self, is_committed: bool) -> None:
        self._hold.end(self)


_holds: weakref.WeakValueDictionary[tuple[ThreadOrTask, str, str], _Hold] = weakref.WeakValueDictionary()
"""The holds of all clients, by thread, engine and lock. Only the callbacks of its transactions keep a hold alive."""


def _hold_on(session: Session, turnstile: Turnstile, thread_or_task: ThreadOrTask) -> _Hold | None:
    """Return the hold by which the transactions of ``thread_or_task`` keep a lock, through any client of the engine."""
    hold = _holds.get((thread_or_task, session.engine.identity, turnstile.address))
    return hold if hold is not None and hold.is_keeping else None


def _hold_of(lease: LeaseBase, thread_or_task: ThreadOrTask) -> _Hold | None:
    """Return the hold by which the transactions of ``thread_or_task`` keep the claim of ``lease``."""
    hold = _hold_on(lease._session, lease._claim_state.turnstile, thread_or_task)
    return hold if hold is not None and hold.keeper._shares is lease._shares else None
