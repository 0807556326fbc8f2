"""Keeps old module paths working, by importing such a module when it is first accessed.

For example, `StoreMap` has moved, and ``holdfast.store.map`` now only re-exports it. In earlier releases,
``import holdfast.store`` also imported that module. So existing programs may use ``holdfast.store.map.StoreMap``
without importing ``holdfast.store.map``.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from types import ModuleType


def imported_on_use(package: str, *modules: str) -> Callable[[str], ModuleType]:
    """Return a module-level ``__getattr__`` function that imports submodules of ``package``
    when they are first accessed.

    The remaining arguments are the names of those submodules.
    """

    def get_module(name: str) -> ModuleType:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return import_module(f"{package}.{name}")

    return get_module
