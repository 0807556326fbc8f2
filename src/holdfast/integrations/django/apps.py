"""The Django application, which checks the setting ``HOLDFAST`` when Django starts, adds checks, and marks requests."""

from contextlib import ExitStack
from importlib import import_module
from typing import Any

from ..._insides.threads_and_tasks import PerThread
from ...core.ownership.work import work

_apps: Any = import_module("django.apps")
_signals: Any = import_module("django.core.signals")

_request: PerThread[ExitStack] = PerThread(ExitStack)


class HoldfastConfig(_apps.AppConfig):  # type: ignore[misc]
    name = "holdfast.integrations.django"
    label = "holdfast"

    def ready(self) -> None:
        from . import _client_if_named, checks  # pyright: ignore[reportPrivateUsage]

        _client_if_named("hf")  # which checks the setting
        checks.register()
        _signals.request_started.connect(_begin_work)
        _signals.request_finished.connect(_end_work)


def _begin_work(environ: object = None, **_: object) -> None:
    """Mark a WSGI request as one work. Under ASGI, each request has a context of its own anyway."""
    if environ is not None:
        _end_work()
        _request.get().enter_context(work())


def _end_work(**_: object) -> None:
    _request.get().close()
