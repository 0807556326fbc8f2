"""What holdfast does in the background shows neither in a request's trace nor as traces of its own."""

import json
import subprocess

import pytest

from tests.support import ROOT
from tests.traced.agent import Agent
from tests.traced.monitors import MONITORS, environment, python_under

pytestmark = pytest.mark.timeout(900)  # the first test starts many servers

ENGINES = {
    "usual": ("redis", "postgres", "sqlite", "mysql", "mongodb", "dynamodb", "consul"),
    "others": ("sentinel", "cluster", "quorum", "etcd", "zookeeper", "kubernetes", "minio"),
}
"""The engines that one program uses at once, since it takes seconds to start a monitoring tool."""

HEARTBEATS = ("pymongo.cmd ismaster", "pymongo.cmd hello")
"""ddtrace traces the heartbeats of PyMongo's own threads, in every program that has a `MongoClient`."""


@pytest.mark.parametrize("api", ["sync", "aio"])
@pytest.mark.parametrize("monitor", MONITORS)
@pytest.mark.parametrize("engines", ["usual", pytest.param("others", marks=pytest.mark.slow)])
def test_background_work_makes_no_spans(
    engines: str, monitor: str, api: str, redis_url: str, request: pytest.FixtureRequest
) -> None:
    urls = [request.getfixturevalue(f"{engine}_url") for engine in ENGINES[engines]]
    with Agent() as agent:
        command = [*python_under(monitor), "-m", "tests.traced.serves_a_request", monitor, api, redis_url, *urls]
        output = subprocess.check_output(command, env=environment(monitor, agent), cwd=ROOT, timeout=600)
    start_s, end_s = json.loads(output)
    spans = agent.spans()
    (served,) = [span for span in spans if span.name == "request"]
    in_request = [span for span in spans if span.trace == served.trace]
    elsewhere = [span.name for span in spans if span.trace != served.trace and span.started_s > served.started_s]

    assert [span for span in in_request if "ECHO" in span.name], "the application's own calls are not traced"
    assert [span.name for span in in_request if start_s < span.started_s < end_s] == []
    assert [name for name in elsewhere if not name.startswith(HEARTBEATS)] == []
    if engines == "usual":  # the request's own acquisitions stay in its trace
        names = " ".join(span.name.lower() for span in in_request)
        assert "putitem" in names, "DynamoDB's spans are missing"
        assert "update" in names.replace("updatetimetolive", ""), "MongoDB's spans are missing"
    assert agent.errors() == []
