"""Splits a workload into numbered partitions, and divides them among the processes that are alive."""

from typing import TYPE_CHECKING

if not TYPE_CHECKING:
    from ... import _load_on_demand

    _load_on_demand(globals(), {})
