"""The algorithms behind holdfast's locks, elections, groups and other features.

Each algorithm is written once, for both the blocking and the async API. It sends requests and waits through a `Runtime`
object, which is implemented with either threads or an event loop.
"""

from typing import TYPE_CHECKING

if not TYPE_CHECKING:  # Hide the module-level __getattr__ from type checkers, or they would accept any misspelled name.
    from ..old_modules import imported_on_use

    __getattr__ = imported_on_use(__name__, "assignment", "chronicle", "membership", "recipe", "roster", "waiting")
