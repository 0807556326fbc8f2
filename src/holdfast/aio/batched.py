"""Group commit under a lock, for the asyncio API."""

# pyright: reportPrivateUsage=false

import functools
import sys
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Concatenate, override

from .._orms.django_batches import async_like_request
from .._orms.django_blocks import async_refuse_batch_in_atomic
from .._runtime.blocks import Block
from ..core.group_commit.batch import ItemBatch
from ..core.group_commit.calls import BatchedCall
from ..core.group_commit.decorating import BatchFunction
from ..core.group_commit.work import check_max_size, work_of
from ..core.locks.decorated import check_result, decorate_inside, is_method_object
from ..core.locks.names import TEMPLATES, refuse_template
from ..core.locks.options import LockSpec
from .lease import Lease
from .lifetime import AsyncClientBase
from .lock import Lock
from .tasks import check_function, start_batch

type _Outcomes[R] = Sequence[R | Exception]


class _BatchLock(Lock):
    """The lock of one batch, whose leader has acquired it. Its block is that of any lock in all other respects."""

    __slots__ = ("_batch",)

    def __init__(self, client: AsyncClientBase, spec: LockSpec, batch: ItemBatch[Lease]) -> None:
        self._client = client
        self._spec = spec
        self._batch = batch

    @override
    async def _enter(self, block: Block) -> Lease:
        return self._record(self._batch.session, self._batch.lease, block)

    async def _run_batch(self) -> None:
        """Run the batch under its lease, release the lease, and answer the callers."""
        batch = self._batch
        if not batch.begin():
            return
        try:
            async with self:
                batch.note_result(await self._call(batch.call_function))
        except BaseException as error:
            batch.end(error)
            if not isinstance(error, Exception):
                raise
        else:
            batch.end(None)

    async def _call(self, function: Callable[[], Awaitable[object]]) -> object:
        if "django" not in sys.modules:
            return check_result(function, await function(), is_recorded=True)
        async with async_like_request():
            return check_result(function, await function(), is_recorded=True)


class Batched:
    """Group commit: runs one function on all items that wait for a lock in this client. Made by `Client.batched`.

    Use it as a decorator, or through `call`. The function gets the `Lease`, a tuple of items with the oldest first, and
    the call's further arguments. It returns a list with one result for each item. An exception in that list is raised
    in its item's caller only::

        @hf.batched("stock:{product}", timeout_s=2)
        async def sell(lease, orders, product): ...

    Calls share a batch if their name, function, further arguments and options are equal, except for ``timeout_s`` and
    ``max_waiters``. So the further arguments must be hashable, and a new lambda for each call makes batches of one.
    Each event loop has its own batches.

    **One lease for each batch.** A batch takes the items that are waiting when it gets the lock, and never waits for
    more. It releases the lock before it answers any caller. The lock is that of `Client.lock` with the same name.

    **The function runs in its own task**, without the context variables or the database transaction of any caller. So
    commit inside the function, and pass plain data as items.

    **Timeouts and cancellation.** ``timeout_s`` and ``max_waiters`` apply until a batch takes the item, so
    `AcquireTimeout` means that the item never ran. After that, the caller waits for the result. If a caller is
    cancelled or interrupted, a waiting item is withdrawn. An item that was taken runs, and its result is dropped.

    **If the function raises**, all callers of that batch get an error, and nothing is retried:

    - Each gets its own copy of `LeaseLost`, `StaleToken`, `Unavailable` or `OutcomeUnknown`. If the function has
      returned and only the release has found the lease lost, ``LeaseLost.result`` has the caller's result.
    - Any other error is the cause of a `BatchFailed`, since it may be about another caller's item.
    - If the function returns anything but a list or tuple with one result for each item, all callers get `Misuse`.

    **In Django**, the function has its own database connections, which are closed as those of a request are. A call
    inside ``atomic()`` raises `Misuse`, unless the transaction is that of a ``TestCase``. A batch neither sees a
    ``TestCase``'s rows nor is rolled back with them. With ``CONN_MAX_AGE``, close the client after the last test, or a
    batch's connection keeps the test database from being dropped.

    A call by the lock's holder raises `Misuse`, and so does a call by the function itself. When the client is closed,
    the callers of a running batch get `LeaseLost`, and waiting callers get `Misuse`.

    **Exit.** A batch does not keep the process alive. If its callers have left, for example after Ctrl-C, the process
    may end in the middle of the function. The lock may then stay taken until its lease expires.
    """

    __slots__ = ("__dict__", "_client", "_max_size", "_spec")

    def __init__(self, client: AsyncClientBase, spec: LockSpec, max_size: int) -> None:
        self._client = client
        self._spec = spec
        self._max_size = check_max_size(max_size)

    async def call[I, R, **P](
        self,
        function: Callable[Concatenate[Lease, tuple[I, ...], P], Awaitable[_Outcomes[R]]],
        item: I,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> R:
        """Add ``item`` to the next batch of ``function``, and return its result or raise its error.

        The lock's name is taken literally. Raises what `Lock.acquire` raises if no batch has taken the item.
        """
        name = self._spec.turnstile.name
        if name in TEMPLATES:
            refuse_template(name)
        result: R = await self._submit(self._spec, check_function(function), item, args, kwargs)
        return result

    def __call__[I, R, **P](
        self, function: Callable[Concatenate[Lease, tuple[I, ...], P], Awaitable[_Outcomes[R]]]
    ) -> Callable[Concatenate[I, P], Coroutine[Any, Any, R]]:
        """Decorate a function, so that a call passes one item and the further arguments, and gets that item's result.

        ``{argument}`` in the lock's name is replaced by the value of that further argument. To batch a method, pass it
        to `call`.
        """
        if is_method_object(function):
            return decorate_inside(self, function)  # type: ignore[no-any-return]
        decorated = BatchFunction(self._spec.turnstile.name, check_function(function))
        namer = decorated.namer

        async def submit(item: Any, /, *args: Any, **kwargs: Any) -> Any:
            if kwargs:
                args, kwargs = decorated.by_position(args, kwargs)
            spec = self._spec if namer is None else self._spec.named(namer(*args, **kwargs))
            return await self._submit(spec, function, item, args, kwargs)

        functools.update_wrapper(submit, function)
        vars(submit)["__signature__"] = decorated.signature_of_call
        return submit

    async def _submit(
        self, spec: LockSpec, function: Callable[..., Any], item: object, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        if "django" in sys.modules:
            await async_refuse_batch_in_atomic(spec.turnstile.address)
        work = work_of(function, args, kwargs, self._max_size, (spec.ttl_s, spec.max_hold_s))
        call = BatchedCall(self._client.session, spec, Lease, functools.partial(self._start, spec))
        return await call.submit(work, item)

    def _start(self, spec: LockSpec, batch: ItemBatch[Lease]) -> None:
        start_batch(batch.session, _BatchLock(self._client, spec, batch)._run_batch, batch.note_cancelled)

    @override
    def __repr__(self) -> str:
        return f"<Batched {self._spec.turnstile.address}>"
