"""What only the asyncio API needs. `sync.threads` has helpers with the same names for the blocking API."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, NoReturn, Protocol, TypeVar, cast

from .._runtime.interface import Runtime
from ..core.locks.lease import LeaseBase
from ..core.session import Session, lost_message
from ..errors import LeaseLost, Misuse

F = TypeVar("F", bound=Callable[..., Any])


class BlockCanceller(Protocol):
    """Cancels an ``async with`` block when its lease is lost. It is created in the task that runs the block."""

    def fire(self) -> None: ...

    def disarm(self, error: BaseException | None) -> bool:
        """End the block, which raised ``error`` or None. Return whether that is a cancellation by `fire`."""
        ...


class TaskRuntime(Runtime, Protocol):
    """The runtime of one asyncio event loop or one ``trio.run``."""

    @property
    def block_canceller(self) -> Callable[[], BlockCanceller]: ...

    @property
    def lock(self) -> Callable[[], AbstractAsyncContextManager[Any]]: ...

    def is_over(self) -> bool:
        """Return whether the asyncio event loop is closed. Under trio, return whether ``trio.run()`` has ended."""
        ...

    async def close(self) -> None:
        """Close the link, and cancel all background tasks."""
        ...


def runtime_of(session: Session) -> TaskRuntime:
    return cast(TaskRuntime, session.runtime)


def new_lock(session: Session) -> AbstractAsyncContextManager[Any]:
    """Return a new `asyncio.Lock`, or a `trio.Lock` when running under Trio."""
    return runtime_of(session).lock()


def check_function(function: F) -> F:
    """Return ``function``. Raises `Misuse` unless it is an async function, or a decorator's wrapper of one."""
    inner = inspect.unwrap(function, stop=inspect.iscoroutinefunction)
    is_async = inspect.iscoroutinefunction(inner) or inspect.iscoroutinefunction(type(inner).__call__)
    # Django's `method_decorator` first applies each decorator to a plain dummy function, which is never called.
    if not is_async and getattr(function, "__module__", "") != "django.utils.decorators":
        raise Misuse(
            f"{function!r} is not an async function: decorate it with a blocking lock from holdfast.connect() instead"
        )
    return function


def sure_exit(method: F) -> F:
    """Return ``method``. A cancellation comes only where a task waits, so it cannot skip an ``__aexit__``."""
    return method


class AsyncLeaseBase(LeaseBase):
    """The base of asynchronous leases, which implements ``cancel_on_lost``."""

    __slots__ = ("_canceller",)

    _canceller: BlockCanceller | None  # unset until `_cancel_task_on_lost` is first called

    def _cancel_task_on_lost(self) -> None:
        """Cancel the running task if the lease is lost during its ``async with`` block."""
        if getattr(self, "_canceller", None) is None:  # a reentrant lock calls this once for each nested block
            self._canceller = canceller = runtime_of(self._session).block_canceller()
            self.on_lost(canceller.fire)

    def _stop_cancelling(self, error: BaseException | None) -> bool:
        """Stop cancelling the task, whose block has ended with ``error``. Return whether the loss caused that error."""
        canceller: BlockCanceller | None = getattr(self, "_canceller", None)
        if canceller is None:
            return False
        self._canceller = None
        return canceller.disarm(error)

    async def _end_cancelled(self, block: AbstractAsyncContextManager[Any], error: BaseException | None) -> NoReturn:
        """Leave ``block``, which this lease's loss has cancelled but which does not release it. Raise `LeaseLost`."""
        with contextlib.suppress(LeaseLost, Misuse):
            await block.__aexit__(type(error) if error else None, error, None)
        raise LeaseLost(lost_message(self._claim_state)) from error
