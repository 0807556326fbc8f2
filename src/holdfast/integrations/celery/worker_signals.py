"""Handlers for the signals of a Celery worker. Importing this module connects them."""

import contextlib
from importlib import import_module
from typing import Any

from ..._insides import exits
from ...core.ownership.work import work
from .queued_tasks import unmark
from .signatures import correct_signature

# Celery has no type annotations.
_signals: Any = import_module("celery.signals")

for _signal in (_signals.task_prerun, _signals.task_postrun, _signals.task_revoked):
    _signal.connect(unmark, weak=False)


@_signals.task_prerun.connect(weak=False)  # type: ignore[untyped-decorator]
def _begin_work(task: Any, **_: object) -> None:
    correct_signature(task)  # `retry` uses the signature to match new arguments with old ones
    task.request.holdfast_work = contextlib.ExitStack()
    if not task.request.is_eager:  # an eager task is a part of the work that calls it
        task.request.holdfast_work.enter_context(work())


@_signals.task_postrun.connect(weak=False)  # type: ignore[untyped-decorator]
def _end_work(task: Any, **_: object) -> None:
    getattr(task.request, "holdfast_work", contextlib.ExitStack()).close()


@_signals.worker_process_shutdown.connect(weak=False)  # type: ignore[untyped-decorator]
def _release_all(**_: object) -> None:
    """Release all locks when a worker process ends. Prefork workers do not run atexit handlers."""
    exits.clean_up()


@_signals.worker_process_init.connect(weak=False)  # type: ignore[untyped-decorator]
def _release_last(**_: object) -> None:
    """Move `_release_all` behind the application's handlers for the end of a process, which may need locks."""
    _signals.worker_process_shutdown.disconnect(_release_all)
    _signals.worker_process_shutdown.connect(_release_all, weak=False)
