"""A hook that reports leases to OpenTelemetry. It records metrics, and a span for each wait, lease and batch.

The counters of the OpenTelemetry SDK are slow: one update takes a quarter as long as acquiring a lock. So
this hook counts events itself, and the SDK reads the counts when it collects metrics. Only the histograms
are updated with each event.
"""

import atexit
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextvars import Context
from typing import override

from opentelemetry.context import attach, detach
from opentelemetry.metrics import CallbackOptions, MeterProvider, Observation, get_meter
from opentelemetry.trace import (
    INVALID_SPAN,
    Link,
    Span,
    Status,
    StatusCode,
    TracerProvider,
    get_current_span,
    get_tracer,
    set_span_in_context,
)

from .._util import clock, forks
from .._util.contexts import in_context
from .._util.fence_refusals import FENCE_KINDS, FenceKind, RefusalListener
from .._version import __version__
from .batches import CountsItems, EndTrace, TracesBatches
from .event import ENDS, NOT_HELD, BatchEvent, CountsInside, CountsReplays, CountsSaves, Event, as_monitored
from .route_event import AVOIDS, RouteEvent
from .series import BATCH_BUCKETS, BUCKETS_S, COMMON_KINDS, HeldBackUntil, HeldSince, Key, Label, SeriesKeys

ATTRIBUTES = ("holdfast.engine", "holdfast.kind", "holdfast.name")


class OpenTelemetrySeries:
    """The counts of events for one set of attributes."""

    __slots__ = ("attributes", "delay", "events", "refused_saves", "saved_at", "since", "unavailable", "waiting")

    def __init__(self, key: Key) -> None:
        self.attributes: dict[str, str] = dict(zip(ATTRIBUTES, key, strict=False))
        self.events = defaultdict[str, int](int, dict.fromkeys(COMMON_KINDS, 0))
        self.waiting = 0
        self.unavailable = 0
        self.saved_at = 0.0
        self.refused_saves = 0
        self.since = HeldSince()
        self.delay = HeldBackUntil()


class OpenTelemetry(CountsInside, CountsItems, CountsReplays, CountsSaves, TracesBatches):
    """A hook that records spans and metrics."""

    def __init__(
        self, tracer_provider: TracerProvider | None, meter_provider: MeterProvider | None, label: Label | None
    ) -> None:
        self._keys = SeriesKeys(label)
        self._series: dict[Key, OpenTelemetrySeries] = {}
        self._lock = threading.RLock()
        self._holds: dict[int, Span] = {}  # by `Event.life`
        self._watches_exit = False
        self._refusals = dict.fromkeys(FENCE_KINDS, 0)
        self._refusal_listener = RefusalListener(self._count_refusal)
        forks.in_child(self._forget)
        self._tracer = get_tracer("holdfast", __version__, tracer_provider)
        meter = get_meter("holdfast", __version__, meter_provider)
        meter.create_observable_counter(
            "holdfast.lease.events", [self._events], "{event}", "Events in the lives of leases."
        )
        meter.create_observable_counter(
            "holdfast.unavailable", [self._unavailable], "{attempt}", "Attempts that an outage has ended."
        )
        meter.create_observable_up_down_counter(
            "holdfast.lease.count", [self._count], "{lease}", "Leases waiting or held."
        )
        meter.create_observable_gauge("holdfast.lease.oldest.age", [self._age], "s", "Age of the oldest held lease.")
        meter.create_observable_gauge(
            "holdfast.lease.held_back.remaining",
            [self._held_back],
            "s",
            "For how much longer free locks are held back, because the engine may have forgotten a holder.",
        )
        meter.create_observable_gauge(
            "holdfast.checkpoint.age", [self._save_age], "s", "Time since this process last saved a checkpoint."
        )
        meter.create_observable_counter(
            "holdfast.checkpoint.refused",
            [self._refused_saves],
            "{checkpoint}",
            "Checkpoints that were refused, because the lease had ended.",
        )
        meter.create_observable_counter(
            "holdfast.fence.refusals", [self._fence_refusals], "{token}", "Stale tokens that a fence has refused."
        )
        self._replays = meter.create_counter(
            "holdfast.once.replays", "{call}", "Calls of once that got an earlier call's result."
        )
        self._wait_s = meter.create_histogram(
            "holdfast.lease.wait.duration",
            "s",
            "Time from the attempt to acquire a lease until it is held or given up.",
            explicit_bucket_boundaries_advisory=BUCKETS_S,
        )
        self._hold_s = meter.create_histogram(
            "holdfast.lease.hold.duration",
            "s",
            "Time from acquiring a lease until it ends in any way.",
            explicit_bucket_boundaries_advisory=BUCKETS_S,
        )
        self._batch_size = meter.create_histogram(
            "holdfast.batch.size", "{item}", "Items in a batch.", explicit_bucket_boundaries_advisory=BATCH_BUCKETS
        )
        self._inside = meter.create_up_down_counter(
            "holdfast.lease.waiting_inside", "{caller}", "Callers that wait inside the process."
        )
        self._routes = meter.create_counter("holdfast.route.events", "{event}", "Events of routers and rings.")
        self._avoided = meter.create_up_down_counter("holdfast.route.avoided", "{node}", "Nodes that a router avoids.")

    def __call__(self, event: Event | RouteEvent) -> None:
        if isinstance(event, RouteEvent):
            self._routes.add(1, {"holdfast.name": event.name, "holdfast.event": event.kind})
            self._avoided.add(AVOIDS.get(event.kind, 0), {"holdfast.name": event.name})
            return
        event = as_monitored(event)
        self._measure(event)
        self._trace(event)

    @override
    def count_inside(self, event: Event, change: int) -> None:
        self._inside.add(change, dict(zip(ATTRIBUTES, self._keys(event), strict=False)))

    @override
    def count_items(self, event: Event, change: int) -> None:
        key = self._keys(event)
        with self._lock:
            series = self._series.get(key) or self._series.setdefault(key, OpenTelemetrySeries(key))
            series.waiting += change

    @override
    def trace_batch(self, event: BatchEvent, callers: Sequence[Context]) -> EndTrace:
        span = self._tracer.start_span(
            f"batch {event.turnstile.kind}",
            context=set_span_in_context(INVALID_SPAN),  # it has no parent
            attributes={**_span_attributes(event), "holdfast.batch.size": event.size},
            links=_links_to(callers),
        )
        attached = attach(set_span_in_context(span))

        def end(error: BaseException | None) -> None:
            detach(attached)
            if error is not None:
                span.set_attribute("error.type", type(error).__qualname__)
                span.set_status(Status(StatusCode.ERROR, type(error).__qualname__))
                span.record_exception(error)
            span.end()

        return end

    @override
    def count_save(self, event: Event, *, is_refused: bool) -> None:
        key = self._keys(event)
        with self._lock:
            series = self._series.get(key) or self._series.setdefault(key, OpenTelemetrySeries(key))
            if is_refused:
                series.refused_saves += 1
            else:
                series.saved_at = clock.wall()

    @override
    def count_replays(self, event: Event, replays: int) -> None:
        self._replays.add(replays, dict(zip(ATTRIBUTES, self._keys(event), strict=False)))

    def _count_refusal(self, kind: FenceKind) -> None:
        with self._lock:
            self._refusals[kind] += 1

    def _forget(self) -> None:
        """Discard the spans and counts that a forked child inherited."""
        self._lock = threading.RLock()
        self._holds.clear()
        self._series.clear()
        self._refusals = dict.fromkeys(FENCE_KINDS, 0)

    def _measure(self, event: Event) -> None:
        kind = event.kind
        key = self._keys(event)
        with self._lock:
            series = self._series.get(key) or self._series.setdefault(key, OpenTelemetrySeries(key))
            series.events[kind] += 1
            series.since.note(event)
            if kind == "held_back" or series.delay.lives:
                series.delay.note(event)
            if kind == "waiting":
                series.waiting += 1
            elif kind == "gave_up" and event.is_outage:
                series.unavailable += 1
            if event.waited and (kind == "held" or kind in NOT_HELD):
                series.waiting -= 1
        attributes = series.attributes
        if kind == "held":
            self._wait_s.record(event.elapsed_s, attributes)
        elif kind == "gave_up":
            self._wait_s.record(event.elapsed_s, {**attributes, "error.type": kind})
        elif kind in ENDS:
            lost = {"error.type": kind} if kind == "lost" else {}
            self._hold_s.record(event.elapsed_s, {**attributes, **lost})
        elif isinstance(event, BatchEvent):
            self._batch_size.record(event.size, attributes)

    def _events(self, _: CallbackOptions) -> Iterator[Observation]:
        for series in list(self._series.values()):
            for kind, count in series.events.copy().items():  # the first batch adds a key
                yield Observation(count, {**series.attributes, "holdfast.event": kind})

    def _unavailable(self, _: CallbackOptions) -> Iterator[Observation]:
        for series in list(self._series.values()):
            yield Observation(series.unavailable, series.attributes)

    def _count(self, _: CallbackOptions) -> Iterator[Observation]:
        for series in list(self._series.values()):
            yield Observation(series.waiting, {**series.attributes, "holdfast.state": "waiting"})
            yield Observation(len(series.since.starts), {**series.attributes, "holdfast.state": "held"})

    def _age(self, _: CallbackOptions) -> Iterator[Observation]:
        for series in list(self._series.values()):
            with self._lock:
                since = series.since.oldest
            yield Observation(since and max(0.0, clock.wall() - since), series.attributes)

    def _held_back(self, _: CallbackOptions) -> Iterator[Observation]:
        for series in list(self._series.values()):
            yield Observation(max(0.0, series.delay.until - clock.wall()), series.attributes)

    def _save_age(self, _: CallbackOptions) -> Iterator[Observation]:
        for series in list(self._series.values()):
            if series.saved_at:
                yield Observation(max(0.0, clock.wall() - series.saved_at), series.attributes)

    def _refused_saves(self, _: CallbackOptions) -> Iterator[Observation]:
        for series in list(self._series.values()):
            if series.attributes["holdfast.kind"] == "partitions":
                yield Observation(series.refused_saves, series.attributes)

    def _fence_refusals(self, _: CallbackOptions) -> Iterator[Observation]:
        for kind, count in self._refusals.items():
            yield Observation(count, {"holdfast.fence": kind})

    def _trace(self, event: Event) -> None:
        kind = event.kind
        if kind == "held" or kind == "gave_up":
            now = time.time_ns()
            if event.waited or kind == "gave_up":
                wait = self._span("wait", event, now - int(event.elapsed_s * 1e9))
                if kind == "gave_up":
                    _fail(wait, event)
                wait.end(now)
            if kind == "held":
                hold = self._span("hold", event, now)
                if hold.is_recording():
                    self._holds[event.life] = hold
                    self._watch_exit()
        elif kind in ENDS:
            ended = self._holds.pop(event.life, None)
            if ended is not None:
                ended.set_attribute("holdfast.end", kind)
                if kind == "lost":
                    _fail(ended, event)
                ended.end()
        elif (holding := self._holds.get(event.life)) is not None:
            holding.add_event(kind, {"holdfast.why": event.why} if event.why else None)

    def _watch_exit(self) -> None:
        # The provider exists by now. Its own `atexit` function shuts it down after ours, but before the last release.
        if not self._watches_exit:
            self._watches_exit = True
            atexit.register(self._end_holds)

    def _end_holds(self) -> None:
        forks.check()
        for life in list(self._holds):
            if (span := self._holds.pop(life, None)) is not None:
                span.set_attribute("holdfast.end", "released")
                span.end()

    def _span(self, what: str, event: Event, start_ns: int) -> Span:
        """Start a span of a lease. Its parent is the span that is active in the code that acquires the lock."""
        attributes = _span_attributes(event)
        attributes["holdfast.wait"] = event.elapsed_s
        return self._tracer.start_span(f"{what} {event.turnstile.kind}", attributes=attributes, start_time=start_ns)


def _span_attributes(event: Event) -> dict[str, str | int | float]:
    return {
        "holdfast.engine": event.engine,
        "holdfast.kind": event.turnstile.kind,
        "holdfast.name": event.turnstile.name,
        "holdfast.claim": event.claim.id,
        "holdfast.token": event.token,
    }


def _links_to(callers: Sequence[Context]) -> list[Link]:
    """Return a link to each caller's current span. A request that has submitted several items gets one link."""
    spans = [in_context(caller, get_current_span).get_span_context() for caller in callers]
    distinct = {(span.trace_id, span.span_id): span for span in spans if span.is_valid}
    return [Link(span) for span in distinct.values()]


def _fail(span: Span, event: Event) -> None:
    span.set_attribute("error.type", event.kind)
    span.set_status(Status(StatusCode.ERROR, event.why or event.kind))
