"""The metrics of the checkpoints that members of partitions save."""

from typing import Any

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from prometheus_client import CollectorRegistry

import holdfast
from holdfast import hooks
from holdfast.lab.servers import eventually


def test_the_last_save_and_the_refused_ones_are_measured() -> None:
    registry = CollectorRegistry()
    reader = InMemoryMetricReader()
    both = [hooks.prometheus(registry=registry), hooks.opentelemetry(meter_provider=MeterProvider([reader]))]

    def sample(name: str) -> Any:
        return registry.get_sample_value(name, {"engine": "memory", "kind": "partitions"})

    with holdfast.connect("memory://", hooks=both) as hf, hf.partitions("measured", 1).join() as share:
        eventually(lambda: share.owned)
        lease = share.owned[0]
        assert sample("holdfast_checkpoint_saved_timestamp_seconds") == 0
        assert sample("holdfast_checkpoints_refused_total") == 0
        before = hf.session.runtime.wall()
        lease.save(b"1")
        saved_at = sample("holdfast_checkpoint_saved_timestamp_seconds")
        assert saved_at >= before
        hf.cell("partition:measured/0").drop()
        with pytest.raises(holdfast.StaleToken):
            lease.save(b"2")
        assert sample("holdfast_checkpoint_saved_timestamp_seconds") == saved_at
        assert sample("holdfast_checkpoints_refused_total") == 1

    data: Any = reader.get_metrics_data()
    points = {metric.name: metric.data.data_points for metric in data.resource_metrics[0].scope_metrics[0].metrics}
    assert [point.value for point in points["holdfast.checkpoint.refused"]] == [1]
    assert len(points["holdfast.checkpoint.age"]) == 1
