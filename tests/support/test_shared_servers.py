"""A shared server is stopped only while no test has it."""

import contextlib

from tests.support.shared_servers import SharedServers


def test_a_server_is_reused_until_it_is_stopped_for_being_idle(tmp_path):
    events = []

    @contextlib.contextmanager
    def start(folder):
        events.append("started")
        yield object()
        events.append("stopped")

    servers = SharedServers(lambda name: tmp_path)
    lend = contextlib.contextmanager(servers.lend)
    with lend("a", start) as first:
        pass
    servers.stop_idle(3600.0)
    with lend("a", start) as second:
        servers.stop_idle(0.0)
    assert second is first
    assert events == ["started"]
    servers.stop_idle(0.0)
    with lend("a", start) as third:
        assert third is not first
    assert events == ["started", "stopped", "started"]
