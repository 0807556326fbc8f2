"""Looks through the proxies and delegates that applications put around the objects of other libraries."""

import inspect
from collections.abc import Callable
from typing import Any, Literal


def unwrapped(given: Any, *methods: str) -> Any:
    """Return the object that ``given`` passes all of ``methods`` on to. If there is none, return ``given``.

    A wrapper has another class than what it wraps, and may lack its special methods. One that is local to a request
    also fails in a background thread. But a bound method knows its object, however many wrappers have handed it on.
    """
    owners = [_owner(given, name) for name in methods]
    return owners[0] if all(owner is owners[0] for owner in owners) else given


def _owner(given: object, name: str) -> object:
    method = getattr(given, name, None)
    return given if is_mock(method) else getattr(method, "__self__", given)


def class_names(given: object) -> set[str]:
    """Return the names of an object's class and of its bases."""
    return {kind.__name__ for kind in type(given).__mro__}


def is_mock(given: object) -> bool:
    """Return whether an object is a mock of `unittest.mock`, or of the package ``mock``."""
    return "NonCallableMock" in class_names(given)


def mismatch_with_api(
    function: Callable[..., object], *, on_tasks: bool
) -> Literal["no function", "blocking", "async"] | None:
    """Return what ``function`` is if the async API (``on_tasks``) or the blocking API cannot call it, or else None."""
    if not callable(function) or inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        return "no function"
    # A decorator's plain wrapper may return the coroutine of the function inside.
    inner = inspect.unwrap(function, stop=inspect.iscoroutinefunction) if on_tasks else function
    is_async = inspect.iscoroutinefunction(inner) or inspect.iscoroutinefunction(type(inner).__call__)
    # A lambda cannot be declared async, so only its result shows what it is. A plain function may block the event loop.
    is_lambda = inspect.isfunction(function) and function.__name__ == "<lambda>"
    if on_tasks and not is_async and not is_lambda:
        return "blocking"
    return "async" if is_async and not on_tasks else None
