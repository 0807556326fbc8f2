"""Makes the modules that re-export moved names available as attributes of their packages.

Earlier releases imported these modules themselves. So a program could use ``holdfast.store.map.StoreMap`` without
importing ``holdfast.store.map``.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from types import ModuleType


def imported_on_use(package: str, *modules: str) -> Callable[[str], ModuleType]:
    """Return a ``__getattr__`` for ``package`` that imports each of ``modules`` when it is first used."""

    def get_module(name: str) -> ModuleType:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return import_module(f"{package}.{name}")

    return get_module
