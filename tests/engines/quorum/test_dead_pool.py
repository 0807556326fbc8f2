"""A retry does not meet another of the pool's dead connections. A caller with ``timeout_s=0`` has only one retry."""

import contextlib
from functools import partial

import holdfast
from holdfast.engines import resolve
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.lab.servers.redis_deployments import ask
from holdfast.model import Turnstile


def test_idle_connections_go_with_the_first_that_are_found_dead(tmp_path):
    with QuorumServers(tmp_path, count=3) as servers:
        with holdfast.connect(servers.url) as client, client.lock("x"):
            pass
        engine = resolve(servers.url, "", None)
        with contextlib.closing(engine.blocking_link()) as link:
            look = partial(link.call, engine.look(Turnstile("lock", "x", 1)), 30)

            def look_beside_another_caller():
                return link._pool.lend(lambda _: look(), 30, True)

            look()
            look_beside_another_caller()
            for server in servers.servers:
                ask(server.port, "CLIENT", "KILL", "TYPE", "normal")
            with contextlib.suppress(holdfast.OutcomeUnknown, holdfast.Unavailable):
                look()
            assert not look_beside_another_caller().claims
