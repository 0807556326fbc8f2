"""Looks through the proxies and delegates that applications put around the objects of other libraries."""

from __future__ import annotations

from typing import Any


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
