"""Finds a library that the program has imported, without importing it."""

import sys
from typing import Any


def imported(name: str) -> Any:
    """Return a module, or None unless its import has ended.

    Python lists a module before its first line has run, so another thread's import would show half of it.
    """
    module = sys.modules.get(name)
    return None if getattr(getattr(module, "__spec__", None), "_initializing", False) else module
