"""A rate limit's `take` costs what `record.toml` says, and what the reference of `RateLimit` promises."""

import threading

import pytest

import holdfast
from holdfast.engines.document.requests import Requests
from holdfast.engines.zookeeper.records import RecordStore
from tests.costs.test_counts import TRIES, assert_recorded, relayed


def assert_takes_as_recorded(section, url, unit, total):
    """Compare the first and the later calls for several names with the record. ``total`` returns a rising count."""
    names = [("user", number) for number in range(TRIES)]
    with holdfast.connect(url, namespace="takes") as hf, holdfast.connect(url, namespace="takes") as other:

        def cost(client, name):
            before = total()
            assert client.rate_limit(name, 10, 600).take()
            return total() - before

        def usual_cost(client):
            # The least count may be luck, such as a folder that exists. High ones include a first use or a sweep.
            return {unit: sorted(cost(client, name) for name in names)[1]}

        first = usual_cost(hf)
        alone = usual_cost(hf)
        usual_cost(other)
        usual_cost(hf)  # the client notices the other one
        usual_cost(other)
        shared = usual_cost(hf)
        assert {hf.rate_limit(name, 10, 600).remaining() for name in names} == {4}
    assert_recorded(section, "a take, of a new limit", first)
    assert_recorded(section, "a take, by the only client", alone)
    assert_recorded(section, "a take, after another client's", shared)


class ThreadCount(threading.local):
    """A count for each thread, which keeps background work apart."""

    value = 0


@pytest.mark.parametrize("engine", ["redis", "postgres", "etcd"])
def test_a_take_needs_the_round_trips_that_are_recorded(request, engine):
    with relayed(request.getfixturevalue(f"{engine}_url")) as (url, trips):
        assert_takes_as_recorded(engine, url, "trips", trips)


def test_a_take_on_zookeeper_sends_the_requests_that_are_recorded(zookeeper_url, monkeypatch):
    requests = ThreadCount()
    run = RecordStore._run

    def counted(operation):
        replies = None
        try:
            while True:
                batch = operation.send(replies)
                requests.value += len(batch)
                replies = yield batch
        except StopIteration as end:
            return end.value

    monkeypatch.setattr(RecordStore, "_run", lambda store, operation, wait_s: run(store, counted(operation), wait_s))
    assert_takes_as_recorded("zookeeper", zookeeper_url, "requests", lambda: requests.value)


def test_a_take_on_a_document_store_sends_the_requests_that_are_recorded(mysql_url, monkeypatch):
    requests = ThreadCount()
    ask = Requests.ask

    def counted(*args, **options):
        requests.value += 1
        return ask(*args, **options)

    monkeypatch.setattr(Requests, "ask", counted)
    assert_takes_as_recorded("mysql", mysql_url, "requests", lambda: requests.value)
