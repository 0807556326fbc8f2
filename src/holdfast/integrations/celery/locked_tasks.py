"""The decorator `locked`, with which a Celery task never runs on two workers at once."""

import functools
import inspect
from collections.abc import Callable
from contextvars import ContextVar
from datetime import timedelta
from importlib import import_module
from typing import Any, Literal, get_args, overload

from ..._util.clock import in_seconds
from ...core.locks.decorated import check_result
from ...core.locks.options import LockOptions
from ...core.locks.templates import call_namer
from ...errors import Misuse
from ...sync import Client, Lease
from .lock_attempts import LockAttempts, OnBusy, RetryLockAttempts, call_locked
from .signatures import signature_of

# Celery has no type annotations.
_celery: Any = import_module("celery")

_lease: ContextVar[Lease | None] = ContextVar("holdfast_lease", default=None)


@overload
def locked[**P, R](
    client: Client,
    name: str,
    *,
    on_busy: Literal["retry", "wait"] = "retry",
    timeout_s: float | timedelta | None = None,
    ttl_s: float | timedelta | None = None,
) -> Callable[[Callable[P, R]], Callable[P, R]]: ...


@overload
def locked[**P, R](
    client: Client,
    name: str,
    *,
    on_busy: OnBusy,
    timeout_s: float | timedelta | None = None,
    ttl_s: float | timedelta | None = None,
) -> Callable[[Callable[P, R]], Callable[P, R | None]]: ...


def locked[**P, R](
    client: Client,
    name: str,
    *,
    on_busy: OnBusy = "retry",
    timeout_s: float | timedelta | None = None,
    ttl_s: float | timedelta | None = None,
) -> Callable[[Callable[P, R]], Callable[P, R | None]]:
    """Decorate the function of a Celery task, so that each run holds the lock ``name``. Put it below ``@app.task``.

        @app.task
        @locked(hf, "invoice:{number}")
        def send_invoice(number): ...

    ``{argument}`` in the name is replaced by the value of that argument. `current_lease` returns the lease inside the
    task. A task whose lease was lost fails with `LeaseLost`. Decorate the task itself: on a function that the task
    calls, a busy lock retries the whole task.

    ``on_busy`` says what a task does if the lock is taken:

    - ``retry``: it runs again after its ``default_retry_delay``.
    - ``skip``: it returns None. If the lock is only unavailable because of a recovery delay, the task waits and runs.
    - ``wait``: it blocks its worker, and delays the worker's shutdown. If the worker is killed, the task is lost unless
      it has ``acks_late=True``.

    A task waits ``timeout_s`` for the lock. The default is 0, or no limit with ``wait``. With ``wait``, a timeout
    raises `AcquireTimeout`.

    If the engine cannot be reached, ``retry`` and ``wait`` run the task again later. With ``skip``, or if the broker is
    down too, the task waits for the engine for the client's ``patience_s``, and then fails.

    Retries for a busy lock or an outage never count towards ``max_retries``. To limit them, send the task with
    ``expires``. An eager task cannot be retried, so it waits for the lock. A direct call takes the lock too, and raises
    the error instead of retrying.

    **Keep delays and waits below a Redis broker's** ``visibility_timeout``, or the broker delivers the task twice. The
    same holds for the run of a task with ``acks_late=True``.

    With ``skip``, a redelivered copy waits for up to about ``ttl_s``, in case the first run has died. If the lock
    becomes free in that time, the copy runs. Otherwise the copy raises ``Ignore``, and leaves the result and the chain
    to the first run. If the first run dies after that, the task stays unfinished.

    With ``skip``, a retry waits for the run that has sent it. To recognize a second copy of itself, a retry also holds
    a lock whose name begins with ``celery-retry:``. ``holdfast status`` shows that lock, but hooks do not.
    """
    timeout_s = in_seconds(timeout_s)
    ttl_s = in_seconds(ttl_s)
    if on_busy not in get_args(OnBusy):
        raise Misuse(f"on_busy must be 'retry', 'skip' or 'wait', not {on_busy!r}")
    options: LockOptions = {"timeout_s": 0.0 if timeout_s is None and on_busy != "wait" else timeout_s}
    if ttl_s is not None:
        options["ttl_s"] = ttl_s
    # A bad name or option fails here already.
    client.lock(name, **options)

    def decorate(function: Callable[P, R]) -> Callable[P, R | None]:
        if not _is_plain(function):
            raise Misuse(
                "@locked goes below @app.task and takes a plain function (def, not async def), not "
                f"{function!r}; check that @app.task is on the line above @locked"
            )
        namer = call_namer(name, function)

        @functools.wraps(function)
        def run(*args: P.args, **kwargs: P.kwargs) -> R | None:
            lock_name = name if namer is None else namer(*args, **kwargs)
            attempts = LockAttempts(client, lock_name, on_busy, options, has_timeout=timeout_s is not None)

            def call(lease: Lease) -> R:
                return check_result(function, _call_with_lease(lease, function, *args, **kwargs))

            request: Any = _celery.current_task and _celery.current_task.request
            if on_busy == "skip" and request and request.id and request.retries:
                retry_attempts = RetryLockAttempts(client, lock_name, request, options)
                return call_locked(retry_attempts, lambda _: call_locked(attempts, call))
            return call_locked(attempts, call)

        run.__signature__ = signature_of(function)  # type: ignore[attr-defined]
        return run

    return decorate


def _is_plain(function: object) -> bool:
    return inspect.isfunction(function) and not inspect.iscoroutinefunction(function)


def current_lease() -> Lease:
    """Return the lease of the running Celery task's lock.

    Raises `Misuse` if the task is not decorated with `locked`.
    """
    lease = _lease.get()
    if lease is None:
        raise Misuse("no Celery task holds a lock here: decorate the task with @locked")
    return lease


def _call_with_lease[**P, R](lease: Lease, function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
    before = _lease.set(lease)
    try:
        return function(*args, **kwargs)
    finally:
        _lease.reset(before)
