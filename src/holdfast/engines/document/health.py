"""Collects facts about a backend for `holdfast doctor`. Nothing is written."""

import contextlib
from typing import Any

from ..._transport.operations import unwrap
from ...errors import HoldfastError, Unavailable
from ..common.facts import ClockOffset, EngineFacts, NodeFacts, clock_offset, measure
from .engine import DocumentEngine
from .links import call_backend
from .names import LAYOUT_KEY
from .steps import Call
from .timing import EXACT, ROUGH


def read_facts(engine: DocumentEngine, timeout_s: float, measure_s: float) -> EngineFacts:
    """Read the backend's settings and clock, and measure how long reads take."""
    backend = engine.store

    def call(method: str, *args: Any) -> Any:
        return unwrap(call_backend(backend, Call(method, args, timeout_s)))

    with contextlib.closing(backend):
        trips_s = measure(lambda: call("read", LAYOUT_KEY), measure_s)
        clock: ClockOffset | None = None
        method = next((method for method in (EXACT, ROUGH) if call(method) is not None), None)
        if method is not None:
            clock = clock_offset(lambda: float(call(method)), resolution_s=1.0 if method == ROUGH else 0.0)
        says = {"has_clock": {EXACT: "yes", ROUGH: "rough", None: "no"}[method]}
        unread: dict[str, str] = {}
        says["in_use"] = "no" if call("read", LAYOUT_KEY) is None else "yes"
        try:
            says |= call("settings")
        except Unavailable:
            raise
        except HoldfastError as error:
            unread["settings"] = str(error)
    node = NodeFacts(backend.where, says, unread, clock, trips_s)
    return EngineFacts(backend.name, [node], least_ttl_s=engine.capabilities.min_ttl_s, access=backend.access)
