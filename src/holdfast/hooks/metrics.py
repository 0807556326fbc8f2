"""The hook for Prometheus. Requires prometheus_client."""

import contextlib
import copy
import threading
import weakref
from functools import partial
from typing import Any, NamedTuple, override

from prometheus_client import REGISTRY, CollectorRegistry, Counter, Gauge, Histogram

from .._util import clock, forks
from .._util.fence_refusals import FENCE_KINDS, RefusalListener
from ..errors import Misuse
from .batches import CountsItems
from .event import ENDS, BatchEvent, CountsInside, CountsReplays, CountsSaves, Event, as_monitored
from .route_event import AVOIDS, ROUTE_KINDS, RouteEvent
from .series import BATCH_BUCKETS, BUCKETS_S, COMMON_KINDS, HeldBackUntil, HeldSince, Key, Label, SeriesKeys


class OldestLease(HeldSince):
    """A gauge of the time at which the oldest held lease was acquired.

    A time, unlike an age, stays right in the files of the multiprocess mode while the process hangs.
    """

    def __init__(self, gauge: Gauge) -> None:
        super().__init__()
        self._gauge = gauge
        self._lock = threading.RLock()
        forks.in_child(self._forget)

    @override
    def note(self, event: Event) -> None:
        with self._lock:
            super().note(event)
            self._gauge.set(self.oldest)

    def _forget(self) -> None:
        self._lock = threading.RLock()
        if self.starts:
            self.starts.clear()
            self._gauge.set(0)


class DelayEnd(HeldBackUntil):
    """A gauge of the time until which claims are held back."""

    def __init__(self, gauge: Gauge) -> None:
        super().__init__()
        self._gauge = gauge
        self._lock = threading.RLock()
        forks.in_child(self._forget)

    @override
    def note(self, event: Event) -> None:
        with self._lock:
            super().note(event)
            self._gauge.set(self.until)

    def _forget(self) -> None:
        self._lock = threading.RLock()
        self.lives.clear()


class PrometheusSeries(NamedTuple):
    """The Prometheus metrics for all leases that have the same labels."""

    events: dict[str, Counter]
    waiting: Gauge
    inside: Gauge
    held: Gauge
    wait_s: Histogram
    held_s: Histogram
    oldest: OldestLease
    delay: DelayEnd


class Prometheus(CountsInside, CountsItems, CountsReplays, CountsSaves):
    """A hook that records metrics in one registry."""

    def __init__(self, registry: CollectorRegistry, label: Label | None) -> None:
        self._keys = SeriesKeys(label)
        self._has_names = label is not None
        self._series: dict[Key, PrometheusSeries] = {}
        self._routers: set[str] = set()
        self._metrics: list[Counter | Gauge | Histogram] = []
        labels = ("engine", "kind") if label is None else ("engine", "kind", "name")

        def add[M: (Counter, Gauge, Histogram)](
            kind: type[M], name: str, text: str, labels: tuple[str, ...] = labels, **options: Any
        ) -> M:
            self._metrics.append(metric := kind(name, text, labels, registry=registry, **options))
            return metric

        # In prometheus_client's multiprocess mode, report the sum over all processes that are still alive.
        gauge = partial(add, Gauge, multiprocess_mode="livesum")
        histogram = partial(add, Histogram, buckets=BUCKETS_S)
        try:
            self._events = add(Counter, "holdfast_lease_events", "Events in the lives of leases.", (*labels, "event"))
            self._unavailable = add(Counter, "holdfast_unavailable", "Attempts that an outage has ended.", ("engine",))
            self._waiting = gauge("holdfast_leases_waiting", "Callers that wait for a lease.")
            self._inside = gauge("holdfast_leases_waiting_inside", "Callers that wait inside the process.")
            self._held = gauge("holdfast_leases_held", "Leases that are held.")
            self._wait_s = histogram(
                "holdfast_lease_wait_seconds", "Time from the attempt to acquire a lease until it is held or given up."
            )
            self._held_s = histogram(
                "holdfast_lease_held_seconds", "Time from acquiring a lease until it ends in any way."
            )
            self._batch_size = histogram("holdfast_batch_size", "Items in a batch.", buckets=BATCH_BUCKETS)
            self._oldest = gauge(
                "holdfast_oldest_lease_timestamp_seconds",
                "When the oldest lease that this process holds was acquired; 0 if it holds none.",
                multiprocess_mode="liveall",  # the minimum would be the 0 of an idle process
            )
            self._held_back = gauge(
                "holdfast_held_back_until_timestamp_seconds",
                "Until when free locks are held back, because the engine may have forgotten a holder.",
                multiprocess_mode="livemax",
            )
            self._saved_at = gauge(
                "holdfast_checkpoint_saved_timestamp_seconds",
                "When this process last saved a checkpoint of a partition; 0 if it has saved none.",
                multiprocess_mode="liveall",  # a working process must not hide a stalled one
            )
            self._refused_saves = add(
                Counter, "holdfast_checkpoints_refused", "Checkpoints that were refused, because the lease had ended."
            )
            self._replays = add(Counter, "holdfast_once_replays", "Calls of once that got an earlier call's result.")
            refusals = add(Counter, "holdfast_fence_refusals", "Stale tokens that a fence has refused.", ("fence",))
            self._routes = add(Counter, "holdfast_route_events", "Events of routers and rings.", ("name", "event"))
            self._avoided = gauge(
                "holdfast_nodes_avoided", "Nodes that a router avoids.", ("name",), multiprocess_mode="livemax"
            )
        except ValueError as duplicate:
            raise Misuse(
                "other code has registered metrics with holdfast's names: pass another registry to prometheus(); "
                f"prometheus_client reported: {duplicate}"
            ) from None
        refusals_by_kind = {kind: refusals.labels(kind) for kind in FENCE_KINDS}
        # The copies that `again` makes share this listener, so that a refusal counts once.
        self._refusal_listener = RefusalListener(lambda kind: refusals_by_kind[kind].inc())

    def again(self, registry: CollectorRegistry, label: Label | None) -> Prometheus:
        """Return another hook for ``registry``. It shares this one's metrics, or replaces them if the labels differ."""
        for metric in self._metrics:
            with contextlib.suppress(KeyError):  # tests and notebooks empty the registry
                registry.unregister(metric)
        if self._has_names != (label is not None):
            return Prometheus(registry, label)
        for metric in self._metrics:
            registry.register(metric)
        other = copy.copy(self)
        other._keys = SeriesKeys(label)
        return other

    def __call__(self, event: Event | RouteEvent) -> None:
        if isinstance(event, RouteEvent):
            self._count_route_event(event)
            return
        event = as_monitored(event)
        key = self._keys(event)
        series = self._series.get(key) or self._make(key)
        kind = event.kind
        if isinstance(event, BatchEvent):
            self._events.labels(*key, kind).inc()
            self._batch_size.labels(*key).observe(event.size)
            return
        series.events[kind].inc()
        if kind == "held_back" or series.delay.lives:
            series.delay.note(event)
        if kind == "waiting":
            series.waiting.inc()
        elif kind == "refused" and event.waited:  # a try that is held back is in the queue for a moment
            series.waiting.dec()
        elif kind == "held" or kind == "gave_up":
            series.wait_s.observe(event.elapsed_s)
            if event.waited:
                series.waiting.dec()
            if kind == "held":
                series.held.inc()
                series.oldest.note(event)
            elif event.is_outage:
                self._unavailable.labels(event.engine).inc()
        elif kind in ENDS:
            series.held_s.observe(event.elapsed_s)
            series.held.dec()
            series.oldest.note(event)

    @override
    def count_inside(self, event: Event, change: int) -> None:
        key = self._keys(event)
        (self._series.get(key) or self._make(key)).inside.inc(change)

    @override
    def count_items(self, event: Event, change: int) -> None:
        key = self._keys(event)
        (self._series.get(key) or self._make(key)).waiting.inc(change)

    @override
    def count_save(self, event: Event, *, is_refused: bool) -> None:
        key = self._keys(event)
        if is_refused:
            self._refused_saves.labels(*key).inc()
        else:
            self._saved_at.labels(*key).set(clock.wall())

    @override
    def count_replays(self, event: Event, replays: int) -> None:
        self._replays.labels(*self._keys(event)).inc(replays)

    def _count_route_event(self, event: RouteEvent) -> None:
        if event.name not in self._routers:
            self._routers.add(event.name)
            for kind in ROUTE_KINDS:  # this makes each counter start at 0
                self._routes.labels(event.name, kind)
        self._routes.labels(event.name, event.kind).inc()
        self._avoided.labels(event.name).inc(AVOIDS.get(event.kind, 0))

    def _make(self, key: Key) -> PrometheusSeries:
        """Create the series for ``key``. The counters start at 0, or Prometheus would not see the first event."""
        engine, lock_kind, *_ = key
        self._unavailable.labels(engine)
        if lock_kind == "partitions":
            self._saved_at.labels(*key)
            self._refused_saves.labels(*key)
        series = PrometheusSeries(
            events={kind: self._events.labels(*key, kind) for kind in COMMON_KINDS},
            waiting=self._waiting.labels(*key),
            inside=self._inside.labels(*key),
            held=self._held.labels(*key),
            wait_s=self._wait_s.labels(*key),
            held_s=self._held_s.labels(*key),
            oldest=OldestLease(self._oldest.labels(*key)),
            delay=DelayEnd(self._held_back.labels(*key)),
        )
        return self._series.setdefault(key, series)


_latest: weakref.WeakKeyDictionary[CollectorRegistry, Prometheus] = weakref.WeakKeyDictionary()


def hook_for(registry: CollectorRegistry | None, label: Label | None) -> Prometheus:
    """Return a hook that records into ``registry``, also if there is one already."""
    registry = registry or REGISTRY
    former = _latest.get(registry)
    hook = _latest[registry] = Prometheus(registry, label) if former is None else former.again(registry, label)
    return hook
