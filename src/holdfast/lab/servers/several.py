"""Several servers that belong together, and are started and stopped together."""

from collections.abc import Iterator, Sequence
from typing import Self, override

from .server import ServerProcess, eventually


class ServerGroup[S: ServerProcess]:
    """Several servers that are started and stopped together."""

    servers: list[S]

    def all(self) -> Sequence[ServerProcess]:
        """Return all test servers that this object starts and stops together."""
        return self.servers

    def start(self) -> None:
        """Start all servers of this group, and wait until all of them answer."""
        for server in self.servers:
            if server.process is None:
                server.launch()
        for server in self.servers:
            if not server.comes_up():
                self.try_again(server)

    def try_again(self, server: S) -> None:
        """Restart a test server on a different port, after it failed to start because its port was in use."""
        server.kill()
        server.move()
        server.start()

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Stop all servers of this group."""
        for server in self.all():
            server.__exit__(None, None, None)


class EnsembleMember(ServerProcess):
    """A test server that runs either standalone or as one member of a replicated cluster (an ensemble)."""

    def leads(self) -> bool:
        """Return whether this server is the leader of its ensemble.

        The result is False if the server cannot be reached.
        """
        raise NotImplementedError


class Ensemble[M: EnsembleMember](ServerGroup[M]):
    """Several servers that replicate their data and elect a leader, for tests."""

    @override
    def try_again(self, server: M) -> None:
        """Handle a failed start of ``server`` by raising `RuntimeError`, with the last part of its log.

        This overrides the base class's method, which tries again on another port. That cannot work in a replicated
        cluster, where the other servers expect the original port.
        """
        raise RuntimeError(f"a server of the ensemble did not start: {(server.folder / 'log').read_text()[-2000:]}")

    def leader(self) -> M:
        """Wait until the servers have elected a leader, and return it."""
        found: list[M] = []

        def leads() -> bool:
            found[:] = [server for server in self.servers if server.process and server.leads()]
            return bool(found)

        eventually(leads, 30)
        return found[0]

    def followers(self) -> Iterator[M]:
        """Yield all servers except the leader."""
        leader = self.leader()
        return (server for server in self.servers if server is not leader)
