"""Record the events that hooks get, lease by lease, and check that no hook keeps data of a lease that has ended."""

import re
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from prometheus_client import CollectorRegistry

from holdfast import hooks
from holdfast.hooks import ENDS, KINDS, NOT_HELD, Event
from tests.support.apis import Api

_DOCUMENTED = (Event.__doc__ or "").partition("regular expression:")[2].split("``")[1]
_UNFINISHED = _DOCUMENTED.replace("END", f"({'|'.join(ENDS)})?") + "?"
LIFE = re.compile(re.sub(r"\w+", r"(\g<0>[ ])", _UNFINISHED), re.VERBOSE)
"""The expression of `Event`'s docstring, for a life that need not have ended."""


def lives(events: Iterable[Event]) -> list[str]:
    """Each life's kinds, in the order in which they began; every one is as `Event` says."""
    told: dict[int, list[str]] = {}
    for event in events:
        told.setdefault(event.life, []).append(event.kind)
    found = [" ".join(kinds) for kinds in told.values()]
    for kinds in told.values():
        assert LIFE.fullmatch("".join(f"{kind} " for kind in kinds)), kinds
        assert kinds.count("waiting") <= 1
        assert kinds.count("wanted") <= 1
        assert kinds.count("batch") <= 1
    return found


def ended(events: Iterable[Event]) -> list[str]:
    """The same, where each has an end."""
    found = lives(events)
    for life in found:
        assert life.split()[-1] in (*NOT_HELD, *ENDS), life
    return found


class Observed:
    """All ready hooks with nowhere to send to, and a plain one."""

    def __init__(self, label: Callable[[str], str] | None = None, **tracing: Any) -> None:
        self.events: list[Event] = []
        self.registry = CollectorRegistry()
        self.spans = InMemorySpanExporter()
        self.reader = InMemoryMetricReader()
        self.tracing = TracerProvider(**tracing)
        self.tracing.add_span_processor(SimpleSpanProcessor(self.spans))
        meters = MeterProvider([self.reader])
        self.opentelemetry: Any = hooks.opentelemetry(self.tracing, meters, label=label)
        self.hooks = [
            self.events.append,
            hooks.log_events,
            hooks.prometheus(self.registry, label=label),
            self.opentelemetry,
        ]

    def value(self, metric: str, /, **labels: str) -> float | None:
        return self.registry.get_sample_value(metric, {"engine": "memory", "kind": "lock", **labels})

    def count(self, step: str, /, **labels: str) -> float | None:
        return self.value("holdfast_lease_events_total", event=step, **labels)

    def finished(self, name: str) -> list[ReadableSpan]:
        return [span for span in self.spans.get_finished_spans() if span.name == name]

    def points(self, name: str) -> list[Any]:
        return [point for one in self._collected() if one.name == name for point in one.data.data_points]

    def metrics(self) -> set[str]:
        return {one.name for one in self._collected()}

    def _collected(self) -> list[Any]:
        data = self.reader.get_metrics_data()
        assert data is not None
        return [one for found in data.resource_metrics for scope in found.scope_metrics for one in scope.metrics]

    def assert_nothing_is_left(self) -> None:
        """Every life ended, and all three say the same of it."""
        ended(self.events)
        assert self.opentelemetry._holds == {}
        kinds = {event.turnstile.kind for event in self.events}
        for kind in kinds:
            assert self.value("holdfast_leases_held", kind=kind) == 0
            assert self.value("holdfast_leases_waiting", kind=kind) == 0
            of_kind = [event.kind for event in self.events if event.turnstile.kind == kind]
            for step in KINDS:
                has_counter = step != "batch" or step in of_kind
                assert self.count(step, kind=kind) == (of_kind.count(step) if has_counter else None)
            holds = sum(one in ENDS for one in of_kind)
            waits = sum(one in ("held", "gave_up") for one in of_kind)
            assert self.value("holdfast_lease_held_seconds_count", kind=kind) == holds
            assert self.value("holdfast_lease_wait_seconds_count", kind=kind) == waits
            assert len(self.finished(f"hold {kind}")) == holds
            waited = [
                one for one in self.events if one.turnstile.kind == kind and (one.waited or one.kind == "gave_up")
            ]
            assert len(self.finished(f"wait {kind}")) == sum(one.kind in ("held", "gave_up") for one in waited)
        assert {point.value for point in self.points("holdfast.lease.count")} <= {0}
        assert sum(point.value for point in self.points("holdfast.lease.events")) == len(self.events)


def observed_run(api: Api, scenario: Callable[[Any], Coroutine[Any, Any, None]], **options: Any) -> Observed:
    observed = Observed(**options)
    api.run(scenario, hooks=observed.hooks)
    observed.assert_nothing_is_left()
    return observed
