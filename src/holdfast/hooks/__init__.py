"""Hooks: functions that are called with each event in the life of a lease, for logs, metrics and traces.

    holdfast.connect(url, hooks=[hooks.log_events, hooks.prometheus(), hooks.opentelemetry()])

A hook is any function that takes an `Event`. Create each hook once and pass it to every client. Without hooks, events
cost next to nothing. The three hooks here also take the `RouteEvent` of a router or a ring.
"""

from __future__ import annotations  # noqa: TID253

from collections.abc import Callable
from typing import TYPE_CHECKING

from .._util import forks
from ..errors import Misuse, needing
from .event import ENDS, KINDS, NOT_HELD, BatchEvent, Event, EventKind, HeldBackEvent, Hook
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
    "BatchEvent",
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

type AnyHook = Callable[[Event | RouteEvent], None]


def prometheus(registry: CollectorRegistry | None = None, *, label: Label | None = None) -> AnyHook:
    """Return a hook that records Prometheus metrics about leases.

    ``registry`` defaults to prometheus_client's global registry. The hook records these metrics:

    | metric | meaning |
    | --- | --- |
    | ``holdfast_lease_events_total`` | events, with their kind in the label ``event`` |
    | ``holdfast_unavailable_total`` | attempts that failed in an outage; its only label is ``engine`` |
    | ``holdfast_lease_wait_seconds`` | histogram of the time from the attempt to ``held`` or ``gave_up`` |
    | ``holdfast_lease_held_seconds`` | histogram of the time from ``held`` to the end of the lease |
    | ``holdfast_batch_size`` | histogram of the number of items in each batch of ``batched`` |
    | ``holdfast_leases_held`` | leases that this process holds |
    | ``holdfast_leases_waiting`` | this process's waiters, in the engine's queue or inside their client |
    | ``holdfast_leases_waiting_inside`` | waiters inside their client; above 0 under ordinary contention |
    | ``holdfast_oldest_lease_timestamp_seconds`` | when the oldest held lease was acquired, or 0 |
    | ``holdfast_held_back_until_timestamp_seconds`` | when the recovery delay ends; 0 or past if there is none |
    | ``holdfast_checkpoint_saved_timestamp_seconds`` | when a partition's checkpoint was last saved, or 0 |
    | ``holdfast_checkpoints_refused_total`` | checkpoint saves that raised `StaleToken` or `LeaseLost` |
    | ``holdfast_once_replays_total`` | calls of ``once`` that returned an earlier call's result |
    | ``holdfast_fence_refusals_total`` | `StaleToken` from ``fence.row`` and ``fence.redis``, by the label ``fence`` |
    | ``holdfast_route_events_total`` | events of routers and rings, by their ``name`` and the ``event`` |
    | ``holdfast_nodes_avoided`` | nodes that a router currently avoids, by the router's ``name`` |

    The metrics of leases have the labels ``engine`` and ``kind``. The keyword argument ``label`` is a function that
    maps a lock's name to a category, such as "invoice:42" to "invoice". The category appears in the metrics as the
    label ``name``. Use few categories, because each creates time series that are never removed. Categories after the
    first 200 are reported as ``other``.

    A fence has no client, so the hook counts the refusals of the whole process.

    A batch of ``batched`` counts as one lease. Each item counts in ``holdfast_leases_waiting`` until a batch takes it,
    and in ``holdfast_leases_waiting_inside`` until it leads a batch or its call ends.

    If several worker processes share one endpoint, use prometheus_client's multiprocess mode. Call
    ``multiprocess.mark_process_dead(worker.pid)`` in gunicorn's ``child_exit``, or a killed worker appears to hold its
    locks forever. For uvicorn, see docs/monitoring.md#prometheus. Without that mode, create the hook after the fork.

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

    The global providers are used by default. Spans are named after the kind of lock, as in ``hold semaphore``:

    | span | covers | is an error if |
    | --- | --- | --- |
    | ``wait lock`` | an attempt that had to wait, or that gave up | the attempt gave up |
    | ``hold lock`` | the lease, with a span event for each renewal | the lease was lost |
    | ``batch lock`` | the function of ``batched``, and the release | the whole batch failed |

    The first two are children of the current span, and your own spans do not nest inside them. They have the attributes
    ``holdfast.engine``, ``holdfast.kind``, ``holdfast.name``, ``holdfast.claim``, ``holdfast.token`` and
    ``holdfast.wait``, the wait in seconds. ``holdfast.end`` says how a lease ended.

    A batch serves many requests, so its span begins a new trace, and links to the spans of its callers. It is the
    current span inside the batch's function, and has ``holdfast.batch.size`` in place of ``holdfast.wait``. The SDK
    keeps 128 links of a span, unless you raise ``OTEL_SPAN_LINK_COUNT_LIMIT``.

    | metric | meaning |
    | --- | --- |
    | ``holdfast.lease.events`` | events, with their kind in the attribute ``holdfast.event`` |
    | ``holdfast.unavailable`` | attempts that failed in an outage |
    | ``holdfast.lease.wait.duration`` | histogram of the time from the attempt to ``held`` or ``gave_up`` |
    | ``holdfast.lease.hold.duration`` | histogram of the time from ``held`` to the end of the lease |
    | ``holdfast.batch.size`` | histogram of the number of items in each batch of ``batched`` |
    | ``holdfast.lease.count`` | this process's leases and waiters, by the attribute ``holdfast.state`` |
    | ``holdfast.lease.waiting_inside`` | waiters inside their client; above 0 under ordinary contention |
    | ``holdfast.lease.oldest.age`` | seconds since the oldest held lease was acquired, or 0 |
    | ``holdfast.lease.held_back.remaining`` | seconds until the recovery delay ends, or 0 |
    | ``holdfast.checkpoint.age`` | seconds since a partition's checkpoint was last saved |
    | ``holdfast.checkpoint.refused`` | checkpoint saves that raised `StaleToken` or `LeaseLost` |
    | ``holdfast.once.replays`` | calls of ``once`` that returned an earlier call's result |
    | ``holdfast.fence.refusals`` | `StaleToken` from ``fence.row`` and ``fence.redis``, by ``holdfast.fence`` |
    | ``holdfast.route.events`` | events of routers and rings, by ``holdfast.name`` and ``holdfast.event`` |
    | ``holdfast.route.avoided`` | nodes that a router currently avoids, by ``holdfast.name`` |

    The metrics of leases have the attributes ``holdfast.engine`` and ``holdfast.kind``. The histograms add
    ``error.type`` after a failure. A fence has no client, so the hook counts the refusals of the whole process.

    Without this hook, requests to Redis, PostgreSQL, MySQL and SQLite make no spans under
    ``opentelemetry-instrument``, ``ddtrace-run`` or Sentry. Your calls to MongoDB, DynamoDB and S3 make their
    driver's spans. Background work, such as renewals, is not traced. There are
    [special rules](platforms.md#tracing-agents) for ``ddtrace-run`` and gevent.

    Pass a function as ``label=`` to group locks in the metrics. For example, it could turn the lock name "invoice:42"
    into "invoice". Its result becomes the attribute ``holdfast.name``, so keep the number of different results small.
    Spans always carry the lock's full name.

    Raises `Misuse` if opentelemetry is not installed.
    """
    with needing("opentelemetry", "hooks.opentelemetry()", Misuse), forks.importing():
        from .telemetry import OpenTelemetry
    return OpenTelemetry(tracer_provider, meter_provider, label)
