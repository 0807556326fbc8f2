"""The lines in which a router names its failed nodes."""

import math
from collections import defaultdict
from collections.abc import Collection
from functools import partial

from .._util.messages import get_logger
from ..hooks.route_event import RouteEvents

log = get_logger("holdfast.route")

QUIET_S = 60.0
"""The least time between two warnings about one node."""


class _NodeLines:
    """What the log has said about one node."""

    warned_at = -math.inf
    is_shown_down = False  # whether its last line was a warning
    unlogged_outages = 0  # those that began and ended in the quiet time


class FailureLog:
    """Logs when a node goes down, and when it is back. The caller holds the router's mutex.

    A return is logged exactly if its outage was, so the log never shows a node as down after it has answered.
    """

    def __init__(self, name: str, events: RouteEvents) -> None:
        self._router = f"the router {name}" if name else "the router"
        self._events = events
        self._nodes: dict[str, _NodeLines] = defaultdict(_NodeLines)

    def note_down(self, node: str, why: str, now: float, *, is_avoided: bool) -> None:
        """Note that a node has gone down or failed a trial. A trial thus reveals an outage that began quietly."""
        lines = self._nodes[node]
        if lines.is_shown_down or now < lines.warned_at + QUIET_S:
            return
        why = why or "it fails too many calls"
        if lines.unlogged_outages:
            why += f" (it is flapping; outages since the last warning: {lines.unlogged_outages})"
        lines.warned_at = now
        lines.is_shown_down = True
        lines.unlogged_outages = 0
        if is_avoided:
            self._events.defer(partial(log.warning, "%s avoids the node %s: %s", self._router, node, why))
        else:
            message = "%s cannot avoid the failing node %s, since too many nodes fail: %s"
            self._events.defer(partial(log.warning, message, self._router, node, why))

    def note_back(self, node: str) -> None:
        lines = self._nodes[node]
        if lines.is_shown_down:
            lines.is_shown_down = False
            self._events.defer(partial(log.info, "%s finds that the node %s is back", self._router, node))
        else:
            lines.unlogged_outages += 1

    def keep_only(self, nodes: Collection[str]) -> None:
        """Forget the nodes that have left the placement."""
        for node in self._nodes.keys() - nodes:
            del self._nodes[node]
