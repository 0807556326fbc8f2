"""The ways in which applications wrap the client of a driver."""

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

import wrapt
from django.utils.functional import SimpleLazyObject
from werkzeug.local import LocalProxy


class Delegate:
    """Passes on all attributes, as the extensions of Flask do. Its class tells nothing of the client."""

    def __init__(self, client: Any) -> None:
        self._delegated = client

    def __getattr__(self, name: str) -> Any:
        return getattr(self._delegated, name)


class TimingDelegate(Delegate):
    """Also puts a function of its own around each method."""

    def __getattr__(self, name: str) -> Any:
        found = super().__getattr__(name)

        def timed(*args: Any, **kwargs: Any) -> Any:
            return found(*args, **kwargs)

        return timed if hasattr(found, "__self__") else found


_PLAIN: dict[str, Callable[[Any], Any]] = {
    "wrapt": wrapt.ObjectProxy,
    "delegate": Delegate,
    "lazy": lambda client: SimpleLazyObject(lambda: client),
    "nested": lambda client: Delegate(wrapt.ObjectProxy(client)),
}
WAYS = (*_PLAIN, "local")


@contextlib.contextmanager
def wrapped(way: str, client: Any) -> Iterator[Any]:
    """Give a wrapper of ``client``. A "local" one works only within the block, and only in the caller's context."""
    if way != "local":
        yield _PLAIN[way](client)
        return
    current: ContextVar[Any] = ContextVar("current")
    token = current.set(client)
    try:
        yield LocalProxy(current)
    finally:
        current.reset(token)
