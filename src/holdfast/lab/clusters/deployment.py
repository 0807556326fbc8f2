"""What an event needs from a deployment: to find its primary, and to do what its operator would do."""

import contextlib
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from ..servers import ServerProcess
from .network import Switchboard

DETECT_S = 3.0
"""How long a member may be silent before the others replace it, where that is set."""

CLIENT_TIMEOUT_S = 5.0
"""The timeout of the server's own client. It equals holdfast's default ``patience_s``."""

SETTLE_S = 120.0

Write = Callable[[], object]
"""Makes one small write, and raises an exception unless it was confirmed. It connects again by itself."""


class Stuck(Exception):
    """Raised when a deployment does not reach the state that a scenario waits for."""


class Ground(NamedTuple):
    """What a deployment is built on."""

    folder: Path
    network: Switchboard
    stack: contextlib.ExitStack
    """Ends the servers and their clients."""
    ttl_s: float
    has_login: bool
    check: Callable[[], None]
    """Raises an exception if the storm was interrupted."""
    needs_sync: bool = False
    """Whether the members must sync their writes. Otherwise most do not, which only a power failure could show."""


class StormCluster[S: ServerProcess]:
    """The running servers of one scenario. ``members`` are those that keep data."""

    stop_signal = signal.SIGTERM
    """The signal that shuts a member down cleanly."""
    long_ttl_s = 3600.0
    """The TTL of the clients with long leases."""

    def __init__(self, ground: Ground) -> None:
        self.ground = ground
        self.front = ground.network.front
        self.members: list[S] = []
        self.absent: set[S] = set()
        """The members that are dead, hung or cut off."""

    def url(self, offset: int) -> str:
        """Return holdfast's URL. Each ``offset`` names another server first."""
        raise NotImplementedError

    def version(self) -> str:
        """Return the version of the server's program."""
        raise NotImplementedError

    def leads(self, member: S) -> bool:
        """Return whether ``member`` is the primary. May raise any exception while it is away."""
        raise NotImplementedError

    def is_whole(self) -> bool:
        """Return whether there is a primary, and all other members follow it. May raise any exception."""
        raise NotImplementedError

    def data(self, member: S) -> list[Path]:
        """Return the files and folders in which ``member`` keeps data."""
        raise NotImplementedError

    def direct_write(self, member: S) -> Write:
        """Return a write to ``member`` alone. The deployment is away while no member confirms these."""
        raise NotImplementedError

    def client_write(self) -> Write:
        """Return a write by the server's own client, which knows all members."""
        raise NotImplementedError

    def form(self) -> None:
        """Join members that run without data into a deployment."""

    def hand_over(self) -> None:
        """Make another member the primary on purpose. Without a command for that, the primary stays."""

    def take_over(self, old: S) -> None:
        """Return once another member has replaced the primary ``old``, which is absent."""
        self.primary()

    def go_on_without(self, follower: S) -> None:
        """Do what is needed for the primary to confirm writes while ``follower`` is absent."""

    def reshard(self) -> None:
        """Move all data to another primary."""
        raise NotImplementedError

    def move_address(self) -> None:
        """Lead the clients' address to an empty server that has run for longer than a lease."""
        raise NotImplementedError

    def prefer(self, follower: S) -> None:
        """Have ``follower`` promoted in the next failover, however far it lags."""
        raise NotImplementedError

    def holding_back(self, followers: Sequence[S]) -> contextlib.AbstractContextManager[None]:
        """Keep the primary's writes from ``followers`` during a block. They still answer everybody else."""
        raise NotImplementedError

    def take_snapshot(self, follower: S) -> None:
        """Have ``follower`` come back from its next restart with only the data that it has now."""
        raise NotImplementedError

    def default_url(self) -> str:
        """Return holdfast's URL without the options that this deployment's clients have."""
        raise NotImplementedError

    def beside(self, primary: S) -> Sequence[ServerProcess]:
        """Return the servers that are cut off together with ``primary``, itself included."""
        return [primary]

    def ports(self, server: ServerProcess) -> list[int]:
        """Return all ports on which ``server`` listens."""
        return [server.port]

    def retire_former_primaries(self) -> None:
        """End the members that still take themselves for the primary, so that the last read is not theirs."""

    def start(self) -> None:
        """Start all members, and wait until the deployment is whole."""
        for member in self.members:
            member.launch()
        self.form()
        self.settle()

    def own(self, server: S) -> S:
        """Have ``server`` ended with the scenario, and return it."""
        server.apart = True
        self.ground.stack.push(server)
        return server

    def new_folder(self, name: str) -> Path:
        folder = self.ground.folder / name
        folder.mkdir()
        return folder

    def addresses(self, servers: Sequence[ServerProcess], offset: int) -> str:
        """Return the addresses of ``servers`` for a URL, rotated by ``offset``."""
        first = offset % len(servers)
        return ",".join(f"127.0.0.1:{self.front(server.port)}" for server in [*servers[first:], *servers[:first]])

    def sleep(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while (left_s := until - time.monotonic()) > 0:
            self.ground.check()
            time.sleep(min(left_s, 0.1))

    def wait[T](self, what: str, attempt: Callable[[], T | None], timeout_s: float = SETTLE_S) -> T:
        """Repeat ``attempt`` until it returns something true, and return that. Raises `Stuck` if it never does."""
        until = time.monotonic() + timeout_s
        last = ""
        while time.monotonic() < until:
            try:
                if found := attempt():
                    return found
            except Exception as error:  # Each client library has its own errors for a server that is not ready.
                last = f"; the last error was {error!r}"
            self.sleep(0.1)
        raise Stuck(f"waited {timeout_s:g} s in vain for {what}{last}")

    def settle(self) -> None:
        self.wait("all members to follow one primary", self.is_whole)

    def primary(self, other_than: S | None = None) -> S:
        """Wait until a member that is not absent leads, and return it."""

        def find() -> S | None:
            for member in self.members:
                with contextlib.suppress(Exception):
                    if member is not other_than and member not in self.absent and self.leads(member):
                        return member
            return None

        return self.wait("a new primary" if other_than or self.absent else "a primary", find)

    def followers(self) -> list[S]:
        primary = self.primary()
        return [member for member in self.members if member is not primary]

    def shut_down(self, server: ServerProcess) -> None:
        """Stop ``server`` cleanly."""
        process = server.process
        assert process is not None
        process.send_signal(self.stop_signal)
        self.wait("a member to shut down", lambda: process.poll() is not None)
        server.kill()

    def restart(self, server: ServerProcess) -> None:
        """Stop ``server`` cleanly, start it, and wait until the deployment is whole again."""
        self.shut_down(server)
        server.launch()
        self.settle()

    def roll(self) -> None:
        """Restart the members one by one: the primary last, and after a planned failover if there is such a thing."""
        primary = self.primary()
        for member in self.followers():
            self.restart(member)
        self.hand_over()
        self.restart(primary)

    def wipe(self, member: S) -> None:
        """Delete the data of a member that is stopped."""
        for path in self.data(member):
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)

    def replace(self, member: S) -> None:
        """Put a member without data in the place of the stopped ``member``, at the same address."""
        self.wipe(member)
        member.launch()

    def start_again(self) -> None:
        """Start the stopped members with their data, and wait until the deployment is whole."""
        for member in self.members:
            member.launch()
        self.settle()

    def start_empty(self) -> None:
        """Start the stopped members without their data."""
        for member in self.members:
            self.wipe(member)
            member.launch()
        self.form()

    def back_up(self) -> Callable[[], None]:
        """Take a snapshot of all members' disks at one moment. Return a function that starts the members from it."""
        copies: list[tuple[Path, Path]] = []
        for member in self.members:
            member.pause()
        for member in self.members:
            for path in self.data(member):
                copy = self.ground.folder / f"backup-{len(copies)}"
                copies.append((copy, path))
                # Unlike shutil, cp keeps owners, and skips the empty space that servers reserve for their logs.
                subprocess.run(["cp", "-a", "--sparse=always", path, copy], check=True, process_group=0)
        for member in self.members:
            member.resume()
        self.settle()

        def restore() -> None:
            for member in self.members:
                self.wipe(member)
            for copy, path in copies:
                shutil.move(copy, path)
            for member in self.members:
                member.launch()

        return restore
