"""How a task with `locked` tries to acquire its lock, and whether it then waits, is skipped or is requeued."""

import contextlib
import hashlib
from collections.abc import Callable, Generator, Sequence
from importlib import import_module
from typing import Any, Literal, cast, override

from ..._insides.interruptions import raise_interruption
from ..._runtime.blocks import Block
from ..._runtime.threads import drive
from ..._util.messages import get_logger
from ...core.locks import lease as leases
from ...core.locks import options as lock_options
from ...core.locks.options import LockOptions
from ...errors import AcquireTimeout, OutcomeUnknown, Unavailable
from ...model import ClaimView, Turnstile
from ...sync import Client, Lease
from ...sync.lock import _Call  # pyright: ignore[reportPrivateUsage]

# Celery has no type annotations.
_celery: Any = import_module("celery")
_exceptions: Any = import_module("celery.exceptions")

log = get_logger("holdfast.celery")

OnBusy = Literal["retry", "skip", "wait"]

SLACK_S = 1.0
"""How much longer a task waits than a dead worker's lease can last."""

type _NextStep = Literal["raise", "skip", "try again"]


def call_locked[R](attempts: LockAttempts | RetryLockAttempts, call: Callable[[Lease], R]) -> R | None:
    """Return the result of ``call`` under the lock of ``attempts``, or None if the call is skipped."""
    while True:
        began = False
        try:
            with attempts.new_lock() as lease:
                began = True
                return call(lease)
        except (AcquireTimeout, Unavailable, OutcomeUnknown) as reason:
            # Once the call has begun, the error comes from the call or the release, and the call must not run again.
            next_step = "raise" if began else attempts.after(reason)
            if next_step == "raise":
                raise
            if next_step == "skip":
                return None


class LockAttempts:
    """The attempts of one run of a task to acquire its lock, and what follows when one fails."""

    def __init__(self, client: Client, name: str, on_busy: OnBusy, options: LockOptions, *, has_timeout: bool) -> None:
        self._client = client
        self._name = name
        self._on_busy = on_busy
        self._task = _celery.current_task
        self._task_id: str = (self._task and self._task.request.id) or ""
        self._options: LockOptions = {**options, "payload": self._task_id.encode()}
        self._has_timeout = has_timeout
        self._is_job = on_busy == "skip"
        """Whether the next attempt keeps trying during a short restart of the engine."""
        self._has_waited_for_dead_worker = False
        self._is_last_attempt = False

    def new_lock(self) -> contextlib.AbstractContextManager[Lease]:
        if self._is_job:
            options: LockOptions = {**self._options, "on_busy": "skip"}
            return _JobBlock(self._client.lock(self._name, **options))
        return self._client.lock(self._name, **self._options)

    def after(self, reason: Exception) -> _NextStep:
        """Decide what follows a failed attempt. Raises Celery's ``Retry`` if the task was queued again."""
        is_busy = isinstance(reason, AcquireTimeout)  # otherwise the engine cannot be reached
        if self._on_busy == "skip":
            return self._skip_unless_redelivered() if is_busy else "raise"
        if self._on_busy == "wait" and is_busy:
            return "raise"
        task = self._task
        if not task or task.request.called_directly:
            return "raise"
        if not task.request.is_eager:
            _run_later(task, reason)
        # The task is eager, or the broker has refused it. It can only wait here.
        if is_busy:
            if self._options.get("timeout_s") is None:
                # A wait without a timeout is cut short only inside a transaction, where waiting on may deadlock.
                return "raise"
            self._options["timeout_s"] = None
            return "try again"
        has_impatient_caller = task.request.is_eager and self._has_timeout
        if self._is_job or has_impatient_caller:
            return "raise"
        # One server is often both broker and engine. Raising an error during its restart would lose the task.
        self._is_job = True
        return "try again"

    def _skip_unless_redelivered(self) -> _NextStep:
        """Skip the task. But if an earlier run of the same task holds the lock, wait for that run's lease to end."""
        left_s = _left_by_dead_worker(self._client, self._name, self._task_id)
        request: Any = self._task_id and self._task.request
        is_redelivered = request and request.delivery_info and request.delivery_info.get("redelivered")
        is_retry = request and request.retries and not is_redelivered
        if not left_s:
            if not (is_retry or is_redelivered) or self._is_last_attempt:
                return "skip"
            # The earlier run may have ended just after the failed attempt. Skipping would replace its result by None.
            self._is_last_attempt = True
            self._options["timeout_s"] = 0.0
            return "try again"
        if self._has_waited_for_dead_worker and not is_retry:
            # The earlier run has renewed its lease, so it is alive. Skipping would make None its result, and continue
            # its chain. A retry keeps waiting instead, because the run that has sent it will store no result.
            raise _exceptions.Ignore
        self._has_waited_for_dead_worker = True
        self._options["timeout_s"] = left_s + SLACK_S
        return "try again"


class RetryLockAttempts:
    """The attempts of a retry with ``on_busy="skip"`` to acquire the *retry lock*, which it takes before its task's.

    All runs of a task have the same id, so the payload of the task's lock cannot tell the run that has sent a retry
    from a second copy of that retry. Nor can ``redelivered``, which SQS never sets. The retry lock belongs to one task
    id, and its payload is the number of its holder's retry. The task's own lock cannot carry that number, because
    workers of earlier releases compare its payload with the task id.
    """

    def __init__(self, client: Client, lock_name: str, request: Any, options: LockOptions) -> None:
        self._client = client
        digest = hashlib.sha256(f"{request.id} {lock_name}".encode()).hexdigest()  # the name may be at its size limit
        self._name = f"celery-retry:{digest[:32]}"
        self._retries: int = request.retries
        self._options: LockOptions = {**options, "timeout_s": 0.0, "payload": str(self._retries).encode()}
        self._awaited_id = ""
        """The claim that the last attempt has waited for. If it still holds the lock, its worker is alive."""

    @contextlib.contextmanager
    def new_lock(self) -> Generator[Lease]:
        session = self._client.session
        spec = lock_options.mutex(self._client.capabilities, self._name, {**self._options})
        claim_state = leases.new_claim_state(session, spec)
        claim_state.reporter = None  # hide the lock from hooks, or each task id would add a name to their metrics
        lease = Lease(session, claim_state)  # its finalizer releases the claim after an interrupt
        drive(leases.acquire(session, claim_state, spec.strategy, spec.timeout_s, is_job=True))
        try:
            yield lease
        finally:
            drive(session.release_quietly(claim_state))  # only the task's own lock protects the work

    def after(self, reason: Exception) -> _NextStep:
        """Decide what follows a failed attempt. Raises Celery's ``Ignore`` if this or a later retry runs elsewhere."""
        if not isinstance(reason, AcquireTimeout):
            return "raise"
        claims = _claims_on(self._client, self._name)
        holder = next((claim for claim in claims if claim.admitted), None)
        if holder is not None:
            is_alive = holder.id == self._awaited_id
            is_sender = int(holder.payload) < self._retries  # a sender stores no result, so its retry keeps waiting
            if is_alive and not is_sender:
                raise _exceptions.Ignore
            self._awaited_id = holder.id
        left_s = max((claim.remaining_s for claim in claims), default=0.0)
        self._options["timeout_s"] = lock_options.gone_within_s(self._client.capabilities, left_s) + SLACK_S
        return "try again"


class _JobBlock(_Call):
    """The block of a lock with ``on_busy="skip"``. It waits out a restart or recovery delay, but raises if busy."""

    __slots__ = ()

    @override
    def __enter__(self) -> Lease:
        return cast(Lease, super().__enter__())

    @override
    def _enter(self, block: Block) -> Lease | None:
        return self._lock._acquire(None, block)  # pyright: ignore[reportPrivateUsage]


def _run_later(task: Any, reason: Exception) -> None:
    """Requeue the running task without using up a retry, and raise ``Retry``. Return if the broker refuses it."""
    delay_s = task.default_retry_delay
    again = task.signature_from_request(countdown=delay_s)
    try:
        again.apply_async()
    except Exception as error:
        raise_interruption(error)
        log.warning(
            "could not requeue the task %s at the broker, so the task will wait for its lock in this worker "
            "instead: %s",
            task.name,
            error,
        )
    else:
        raise _exceptions.Retry(exc=reason, when=delay_s, sig=again)


def _claims_on(client: Client, lock_name: str) -> Sequence[ClaimView]:
    session = client.session
    return drive(session.call(session.engine.look(Turnstile("lock", lock_name, 1)))).claims


def _left_by_dead_worker(client: Client, name: str, task_id: str) -> float:
    """Return how long an earlier run with this ``task_id`` may still hold the lock, or 0 if none holds it.

    Celery redelivers the task of a dead worker with the same id. A live holder renews its lease, and so stays longer.
    """
    if not task_id:
        return 0.0
    earlier_runs = [claim for claim in _claims_on(client, name) if claim.payload == task_id.encode()]
    if not any(claim.admitted for claim in earlier_runs):
        return 0.0
    # A run that died while it waited is ahead in the queue too.
    return lock_options.gone_within_s(client.capabilities, max(claim.remaining_s for claim in earlier_runs))
