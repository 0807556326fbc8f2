"""The dashboard and the alerts use only metrics and labels that the Prometheus hook exports."""

import json
import re
from typing import Any

import pytest
import yaml
from prometheus_client.samples import Sample

from holdfast import sync
from holdfast.engines.memory import MemoryEngine
from tests.support import ROOT
from tests.support.lease_lives import Observed

FILES = ROOT / "examples" / "observing"
SELECTOR = re.compile(r"(holdfast_\w+)(?:\{(.*?)\})?")
MATCHER = re.compile(r'(\w+)(=~|!~|=)"([^"]*)"')


def dashboard() -> dict[str, str]:
    """Each panel's queries by their names, with the variables as they are for "All"."""
    page = json.loads((FILES / "grafana.json").read_text())
    variables = [one for one in page["templating"]["list"] if one["type"] == "query"]
    queries = {f"variable {one['name']}": one["query"]["query"] for one in variables}
    for panel in page["panels"]:
        for target in panel["targets"]:
            expression = re.sub(r"\$__(rate_interval|range)", "5m", target["expr"])
            for one in variables:
                expression = expression.replace(f"${one['name']}", one["allValue"])
            queries[f"{panel['title']} {target['refId']}"] = expression
    return queries


def alerts() -> dict[str, str]:
    (group,) = yaml.safe_load((FILES / "alerts.yaml").read_text())["groups"]
    return {rule["alert"]: rule["expr"] for rule in group["rules"]}


QUERIES: dict[str, Any] = {**dashboard(), **alerts()}


@pytest.fixture(scope="module")
def samples() -> list[Sample]:
    observed = Observed()
    with sync.Client(MemoryEngine(), hooks=observed.hooks) as hf, hf.lock("x"), hf.election("x").campaign():
        pass
    return [sample for metric in observed.registry.collect() for sample in metric.samples]


@pytest.mark.parametrize("name", QUERIES)
def test_a_query_finds_series_and_groups_by_labels_that_they_have(name: str, samples: list[Sample]) -> None:
    query = QUERIES[name]
    assert "$" not in query
    selectors = SELECTOR.findall(query)
    assert selectors
    found: list[Sample] = []
    for series, conditions in selectors:
        matchers = MATCHER.findall(conditions)
        assert ",".join(f'{label}{how}"{value}"' for label, how, value in matchers) == conditions
        matching = [
            sample
            for sample in samples
            if sample.name == series
            and all(
                label in sample.labels
                and bool(re.fullmatch(re.escape(value) if how == "=" else value, sample.labels[label])) == (how != "!~")
                for label, how, value in matchers
            )
        ]
        assert matching, f"{name}: nothing is {series}{{{conditions}}}"
        found += matching
    labels = {label for grouping in re.findall(r"by \((.*?)\)", query) for label in grouping.split(", ")}
    labels |= set(re.findall(r"label_values\(\w+, (\w+)\)", query))
    if name == "NoLeader":
        labels -= {"job", "name"}  # Prometheus adds the first, and the option `label` the second
    assert all(labels <= set(sample.labels) for sample in found)


def test_the_page_tells_of_the_same_alerts() -> None:
    page = (FILES.parents[1] / "docs" / "monitoring.md").read_text()
    assert set(re.findall(r"^\| `([A-Z]\w+)` ", page, re.MULTILINE)) == set(alerts())
