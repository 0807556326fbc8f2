"""The base class from `queued_once`, with which a Celery task is not queued again while it waits for a worker."""

import contextlib
import functools
import hashlib
import uuid
from datetime import datetime, timedelta
from importlib import import_module
from typing import Any, Literal

from ..._insides.interruptions import raise_interruption
from ..._runtime.threads import drive
from ..._util.clock import in_seconds
from ...core.locks.names import FilledName
from ...core.locks.templates import key_namer
from ...core.once import check_marks, ignores_arguments, queued
from ...core.once.choices import PassedData
from ...core.once.marks import remove_mark_soon
from ...core.once.queued import KeyMark
from ...core.session import Session
from ...errors import HoldfastError, Misuse, Unavailable
from ...model import MAX_NAME_BYTES, check_name
from ...sync import Client
from .signatures import correct_signature

# Celery has no type annotations.
_celery: Any = import_module("celery")
_time: Any = import_module("celery.utils.time")

_MARK_HEADER = "holdfast_queued"
"""The header with the name and id of the key's mark. Workers unpack exactly these two items."""

_RECEIPT_HEADER = "holdfast_receipt"

_AWAITED = ("link", "link_error", "chain", "chord", "group_id", "reply_to")
"""The options of a retry or of a part of a workflow. Something waits for such a message, so it is never dropped."""

SENDING_S = 10.0
"""The TTL of a task's mark until the broker has the task, so that a sender that dies does not leave the key taken."""


def queued_once(
    client: Client,
    name: str,
    *,
    keep_s: float | timedelta = 3600.0,
    same_arguments: Literal[False] | None = None,
    base: Any = _celery.Task,
) -> Any:
    """Return a class for ``@app.task(base=…)``, whose task is not queued again while it waits for a worker.

        @app.task(base=queued_once(hf, "reindex:{product}", base=app.Task))
        def reindex(product): ...

    ``{argument}`` in ``name`` is that argument's value, as in `OncePer.__call__`. The result is the call's *key*, and
    each task has its own keys. If a task with that key is already waiting, ``delay`` and ``apply_async`` send
    nothing, and return the ``AsyncResult`` of the waiting task.

    Pass your application's task class, ``app.Task``, as ``base``. Otherwise the task lacks Flask's application
    context and Django's ``delay_on_commit``. A ``@shared_task`` has no ``app`` yet, so pass Celery's ``DjangoTask``,
    or a Flask task class that you define outside the application factory.

    A call that passes data which ``name`` lacks raises `Misuse`, because it could be dropped in favor of a task with
    other data. Add a placeholder, or pass ``same_arguments=False`` if any one of those tasks does the work of all.

    A key is freed when its task starts, expires or is revoked, or after ``keep_s`` seconds. Set ``keep_s`` above a
    task's longest wait in the queue, including its ``countdown``.

    - A call during the task's run queues a second task. Add `locked` if the runs must not overlap.
    - A duplicate is dropped only once an earlier send has succeeded, and it never waits. So simultaneous calls may each
      queue a task, and so may the next call after a send that took over 10 seconds.
    - Retries, ``send_task``, and the parts of chains, groups and chords are never dropped or refused. Nor are calls
      with different arguments that happen to fill ``name`` to the same key.
    - If a task expires, the duplicates that were dropped in its favor do not run either. An ``expires`` that only
      ``task_routes`` sets does not free the key.
    - ``revoke()`` on the result frees the key at once. Revoking by id frees it when a worker records the revocation in
      the result backend or, without a backend, discards the message.
    - If the message is lost, or a failover loses the write that freed the key, **duplicates are dropped for the rest
      of** ``keep_s``.
    """
    keep_s = in_seconds(keep_s)
    check_marks(client.capabilities, keep_s)
    check_name(name)
    checks_data = not ignores_arguments(same_arguments)

    def apply_async(self: Any, args: Any = None, kwargs: Any = None, task_id: Any = None, **options: Any) -> Any:
        session = client.session
        task_id = str(task_id or uuid.uuid4())
        correct_signature(self)
        namer = key_namer(name, self.run, merges_equal_calls=True)
        send = functools.partial(base.apply_async, self, args, kwargs, task_id)
        is_awaited = any(map(options.get, _AWAITED))
        try:
            if checks_data:
                PassedData(name, self.run, is_decorated=True).check(tuple(args or ()), kwargs or {})
        except Misuse:
            if not is_awaited and not _is_sent_by_celery(self, task_id, options):
                raise
            return send(**options)
        try:
            key = FilledName(name) if namer is None else namer(*args or (), **kwargs or {})
            mark, waiting_id = _mark(self, session, key, min(SENDING_S, keep_s), task_id)
        except Unavailable, Misuse:  # as for a retry, whose arguments no longer fit the name after JSON
            if not is_awaited:
                raise
            return send(**options)
        if is_awaited and not mark.is_own:
            return send(**options)
        if waiting_id is not None:
            return _freeing_on_revoke(self, self.AsyncResult(waiting_id), mark)
        options["headers"] = {
            **(options.get("headers") or {}),
            _MARK_HEADER: [mark.name, mark.id],
            _RECEIPT_HEADER: mark.receipt_name,
        }
        try:
            counts_until = session.runtime.now() + min(keep_s, _expires_in_s(self, options))
            result = send(**options)
        except BaseException:
            if mark.is_own:
                _free(self, mark)
            raise
        with contextlib.suppress(HoldfastError):  # at worst, a duplicate is sent too
            drive(queued.confirm_send(session, mark, task_id, counts_until))
        return _freeing_on_revoke(self, result, mark)

    members = {"__module__": __package__, "apply_async": apply_async, "_holdfast": (client, keep_s)}
    return type("QueuedOnce", (base,), members)


def _is_sent_by_celery(task: Any, task_id: str, options: dict[str, Any]) -> bool:
    """Return whether a send is a callback of ``link``, or a retry, which lacks ``reply_to`` if its message did."""
    return bool(options.get("parent_id")) or (task.request_stack is not None and task.request.id == task_id)


def _expires_in_s(task: Any, options: dict[str, Any]) -> float:
    """Return how long a message may wait. After that it will never run, though it can stay in the queue."""
    expires = in_seconds(options.get("expires", task.expires))
    if isinstance(expires, (datetime, str)):
        return float(_time.maybe_make_aware(_time.maybe_iso8601(expires)).timestamp() - task.app.now().timestamp())
    return float("inf" if expires is None else expires)


def _mark(task: Any, session: Session, key: FilledName, ttl_s: float, task_id: str) -> tuple[KeyMark, str | None]:
    """Set or find the mark of ``task`` for ``key``. Return it, and the id of the task that waits, if there is one."""
    mark_name = f"queued({task.name}):{key.text}"
    if len(mark_name.encode()) > MAX_NAME_BYTES:
        mark_name = f"queued#{hashlib.sha256(mark_name.encode()).hexdigest()}"
    mark = drive(queued.mark_key(session, mark_name, key.ends, ttl_s, task_id))
    waiting_id = drive(queued.find_sent_task(session, mark))
    is_being_removed = mark.id in session.registry.unreleased
    if is_being_removed or (waiting_id is not None and _is_revoked(task, waiting_id)):
        drive(queued.free_key(session, mark))
        mark = drive(queued.mark_key(session, mark_name, key.ends, ttl_s, task_id))
        waiting_id = drive(queued.find_sent_task(session, mark))
    return mark, waiting_id


def _is_revoked(task: Any, task_id: str) -> bool:
    """Return whether the result backend says that a task is revoked."""
    # A worker records a revocation at once, but signals it only when the message is due.
    try:
        # Asking a backend that is not persistent, such as rpc://, would consume the result.
        return bool(task.backend.persistent and task.backend.get_state(task_id) == "REVOKED")
    except Exception as error:  # there is no backend, or it is down
        raise_interruption(error)
        return False


def _freeing_on_revoke(task: Any, result: Any, mark: KeyMark) -> Any:
    """Make ``result.revoke()`` remove the mark, which otherwise stays until a worker learns of the revocation."""
    if type(result) is task.app.AsyncResult:
        task_id = result.id  # a cycle through `result` would delay the end of its subscription at the backend

        def revoke(*args: Any, **options: Any) -> None:
            task.AsyncResult(task_id).revoke(*args, **options)
            _free(task, mark)

        result.revoke = revoke
    return result


def _free(task: Any, mark: KeyMark) -> None:
    """Remove a mark. If the engine is down, as it may be with the broker, go on trying in the background."""
    client, keep_s = task._holdfast
    session: Session = client.session
    try:
        drive(queued.free_key(session, mark))
    except HoldfastError:
        remove_mark_soon(session, mark.name, mark.id, keep_s)


def unmark(sender: Any, request: Any = None, **_: object) -> None:
    """Let a task be queued again. This runs before the task, and again after it in case the first call has failed."""
    if hasattr(sender, "_holdfast"):
        headers: Any = (request or sender.request).headers
        if headers and (mark := headers.get(_MARK_HEADER)):
            mark_name, mark_id = mark
            _free(sender, KeyMark(mark_name, mark_id, headers.get(_RECEIPT_HEADER, "")))
