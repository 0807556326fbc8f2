"""Both kinds of metrics count the replays of `once`, and the tokens that a fence refuses."""

import sqlite3
from contextlib import closing

import pytest
import redis
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from prometheus_client import CollectorRegistry

from holdfast import KeyReused, Misuse, StaleToken, fence, hooks
from tests.support.apis import go


def category(name):
    return name.partition(":")[0]


class OnPrometheus:
    def __init__(self):
        self._registry = CollectorRegistry()
        self._earlier_hook = hooks.prometheus(self._registry, label=category)  # must not double a count
        self.hook = hooks.prometheus(self._registry, label=category)

    def count(self, metric, **labels):
        return self._registry.get_sample_value(f"holdfast_{metric.replace('.', '_')}_total", labels)


class OnOpenTelemetry:
    def __init__(self):
        self._reader = InMemoryMetricReader()
        provider = MeterProvider([self._reader], shutdown_on_exit=False)
        self.hook = hooks.opentelemetry(meter_provider=provider, label=category)

    def count(self, metric, **labels):
        (scope,) = self._reader.get_metrics_data().resource_metrics[0].scope_metrics
        (points,) = (found.data.data_points for found in scope.metrics if found.name == f"holdfast.{metric}")
        attributes = {f"holdfast.{label}": value for label, value in labels.items()}
        return next(point.value for point in points if point.attributes == attributes)


@pytest.fixture(params=[OnPrometheus, OnOpenTelemetry])
def metrics(request):
    return request.param()


def test_only_a_call_that_gets_an_earlier_result_is_a_replay(api, metrics):
    async def scenario(hf):
        def replays():
            return metrics.count("once.replays", engine=hf.capabilities.engine, kind="once", name="order")

        once = hf.once(("order", 7), same_arguments=True)
        invert = api.function(lambda number: 1 / number)
        with pytest.raises(ZeroDivisionError):
            await go(once.call(invert, 0))
        for expected in range(3):
            assert await go(once.call(invert, 2)) == 0.5
            assert replays() == expected
        with pytest.raises(KeyReused):
            await go(once.call(invert, 3))
        assert replays() == 2

    api.run(scenario, hooks=[metrics.hook])


def test_only_a_stale_token_is_a_refusal_of_a_row(metrics):
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript("CREATE TABLE stock (id, fence); INSERT INTO stock VALUES (1, 0)")
        fence.row(db.cursor(), "stock", {"id": 1}, 5, mark="?")
        with pytest.raises(Misuse):
            fence.row(db.cursor(), "stock", {"id": 2}, 5, mark="?")
        assert metrics.count("fence.refusals", fence="row") == 0
        with pytest.raises(StaleToken):
            fence.row(db.cursor(), "stock", {"id": 1}, 4, mark="?")
    assert metrics.count("fence.refusals", fence="row") == 1
    assert metrics.count("fence.refusals", fence="redis") == 0


def test_a_refusal_of_a_redis_command_is_counted_apart(metrics, redis_url):
    with redis.Redis.from_url(redis_url) as client:
        fence.redis(client, 5, "SET", "stock", 1)
        with pytest.raises(StaleToken):
            fence.redis(client, 4, "SET", "stock", 2)
    assert metrics.count("fence.refusals", fence="redis") == 1
    assert metrics.count("fence.refusals", fence="row") == 0
