"""Errors that name the right call, for somebody who writes a method of redis-py's Lock on a native lock or lease."""

from typing import TYPE_CHECKING, NoReturn, override

DROP_IN = "holdfast.compat.RedisLock and AsyncRedisLock take the calls of redis-py's Lock unchanged"

_LOOK = "lock.holders() to see who holds the lock, or lock.try_acquire() to take it if it is free"
_RENEWED = "a lease is renewed in the background; with renew=False or max_hold_s, use lease.extend(seconds)"
_LEASE = "the lease comes from acquire() or a 'with' block"


class _Missing:
    """An attribute that raises `AttributeError` with advice.

    A ``__getattr__`` would do the same, but Python reads every attribute of a class that has one more slowly.
    """

    def __init__(self, advice: str) -> None:
        self._advice = advice

    def __set_name__(self, _: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, kind: type) -> NoReturn:
        # With a name of None, Python adds no guess of its own, such as "Did you mean: 'acquire'?".
        message = f"{kind.__name__!r} object has no attribute {self._name!r}: {self._advice}. {DROP_IN}"
        raise AttributeError(message, name=None, obj=instance)


class _ForeignCalls:
    """Hides the missing names from `dir`, which completion and mocks read. Type checkers do not see them either."""

    __slots__ = ()

    @override
    def __dir__(self) -> list[str]:
        missing = {name for name, found in vars(ForeignLockCalls).items() if isinstance(found, _Missing)}
        return [name for name in super().__dir__() if name not in missing or hasattr(self, name)]


class ForeignLockCalls(_ForeignCalls):
    """What a lock lacks."""

    __slots__ = ()

    if not TYPE_CHECKING:
        owned = _Missing(f"use lease.is_held or lease.ensure_held(); {_LEASE}")
        locked = _Missing(f"use {_LOOK}")
        reacquire = _Missing(f"{_RENEWED}; {_LEASE}")
        extend = _Missing(f"{_RENEWED}; {_LEASE}")


class ForeignLeaseCalls(_ForeignCalls):
    """What a lease lacks."""

    __slots__ = ()

    if not TYPE_CHECKING:
        owned = _Missing("use lease.is_held or lease.ensure_held()")
        locked = _Missing(f"use lease.is_held for this lease, or {_LOOK}")
        reacquire = _Missing(_RENEWED)
