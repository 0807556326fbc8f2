"""Groups of members: joining, watching, and detecting members that fail."""

from typing import TYPE_CHECKING

if not TYPE_CHECKING:
    from ... import _load_on_demand

    _load_on_demand(globals(), {})
