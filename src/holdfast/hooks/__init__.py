"""Hooks: functions that are called with each event in the life of a lease, for logs, metrics and traces.

    holdfast.connect(url, hooks=[hooks.log_events, hooks.prometheus(), hooks.opentelemetry()])

A hook is any function that takes an `Event`. Create each hook once and pass it to every client. Without hooks, events
cost next to nothing. The three hooks here also take the `RouteEvent` of a router or a ring.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from .._util import forks
from ..errors import Misuse, needing
from .event import ENDS, KINDS, NOT_HELD, Event, EventKind, HeldBackEvent, Hook
from .logs import log_events
from .route_event import RouteEvent, RouteEventKind

if TYPE_CHECKING:
    from opentelemetry.metrics import MeterProvider
    from opentelemetry.trace import TracerProvider
    from prometheus_client import CollectorRegistry

    from .series import Label

__all__ = [
    "ENDS",
    "KINDS",
    "NOT_HELD",
    "Event",
    "EventKind",
    "HeldBackEvent",
    "Hook",
    "RouteEvent",
    "RouteEventKind",
    "log_events",
    "opentelemetry",
    "prometheus",
]

AnyHook = Callable[[Event | RouteEvent], None]


def prometheus(registry: CollectorRegistry | None = None, *, label: Label | None = None) -> AnyHook:
    """Return a hook that records Prometheus metrics about leases.

    ``registry`` defaults to prometheus_client's global registry.

    The keyword argument ``label`` is a function that maps a lock's name to a category, such as "invoice:42" to
    "invoice". The category appears in the metrics as the label ``name``. Use few categories, because each creates time
    series that are never removed.

    Hooks for the same registry share their metrics, so this function can be called again, as in a notebook. If one call
    has a ``label`` and the next has none, or the reverse, the metrics start anew, and the earlier hooks record nothing.

    Raises `Misuse` if prometheus_client is not installed, or if other code has registered metrics with these names.
    """
    with needing("prometheus", "hooks.prometheus()", Misuse), forks.importing():
        from .metrics import hook_for
    return hook_for(registry, label)


def opentelemetry(
    tracer_provider: TracerProvider | None = None,
    meter_provider: MeterProvider | None = None,
    *,
    label: Label | None = None,
) -> AnyHook:
    """Return a hook that reports leases to OpenTelemetry.

    Each wait and each held lease gets a span, and metrics count the events. The global providers are used by default.

    Pass a function as ``label=`` to group locks in the metrics. For example, it could turn the lock name "invoice:42"
    into "invoice". Its result becomes the attribute ``holdfast.name``, so keep the number of different results small.
    Spans always carry the lock's full name.

    Raises `Misuse` if opentelemetry is not installed.
    """
    with needing("opentelemetry", "hooks.opentelemetry()", Misuse), forks.importing():
        from .telemetry import OpenTelemetry
    return OpenTelemetry(tracer_provider, meter_provider, label)
