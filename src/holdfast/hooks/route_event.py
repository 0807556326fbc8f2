"""The events of routers and of the rings of groups."""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from typing import Literal, NamedTuple, cast, get_args

from .._insides.interruptions import raise_interruption
from ..errors import Misuse, shown
from .event import log

RouteEventKind = Literal[
    "failed", "retried", "hedged", "throttled", "spilled", "avoided", "restored", "added", "kept", "removed"
]
"""The type of `RouteEvent.kind`. The docstring of `RouteEvent` explains each value."""

ROUTE_KINDS: tuple[RouteEventKind, ...] = get_args(RouteEventKind)
AVOIDS: dict[RouteEventKind, int] = {"avoided": 1, "restored": -1}
"""How an event changes the number of avoided nodes."""


class RouteEvent(NamedTuple):
    """What happened to ``node`` in the router or group called ``name``.

    The values of ``kind``::

        failed     a try failed, or a hedge answered first
        retried    the node gets a call that another has failed
        hedged     the node gets a call that another is slow to answer
        throttled  a retry or a hedge was withheld, for lack of budget or in an overload
        spilled    the node was skipped for its load
        avoided    the node gets only trials from now on
        restored   the node is no longer avoided
        added      the node has entered a group's ring
        kept       the ring keeps the node, though the engine does not list it
        removed    the node has left the ring
    """

    kind: RouteEventKind
    name: str
    node: str
    why: str = ""


type RouteHook = Callable[[RouteEvent], None]


class RouteEvents:
    """Collects events under a mutex, to call the hooks outside it. Their errors are logged."""

    def __init__(self, name: str, hooks: Sequence[RouteHook]) -> None:
        if not isinstance(cast(object, hooks), Sequence) or not all(map(callable, hooks)):
            raise Misuse(f"hooks must be a list of functions, not {shown(hooks)}")
        self._name = name
        self._hooks = tuple(hooks)
        self._due: deque[RouteEvent | Callable[[], None]] = deque()

    def add(self, kind: RouteEventKind, node: str, why: str = "") -> None:
        if self._hooks:
            self._due.append(RouteEvent(kind, self._name, node, why))

    def defer(self, write_line: Callable[[], None]) -> None:
        """Have `deliver` write a line to the log. A handler of the log may block, or use the router."""
        self._due.append(write_line)

    def deliver(self) -> None:
        while self._due:
            with contextlib.suppress(IndexError):  # another thread took the last
                event = self._due.popleft()
                if not isinstance(event, RouteEvent):
                    event()
                    continue
                for hook in self._hooks:
                    try:
                        hook(event)
                    except Exception as error:
                        raise_interruption(error)
                        log.exception("a hook raised an error while handling %s", event)
