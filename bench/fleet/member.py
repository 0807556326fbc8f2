"""The worker processes in the benchmark of leader election and partition assignment.

`Member` is their base class for all compared libraries. Its subclasses in this file use holdfast.
"""

import threading
from typing import Any

import holdfast
from holdfast import HoldfastError, Misuse
from holdfast._util.clock import now
from holdfast.lab.history import Writer
from holdfast.sync import Client, Lease

NAME = "fleet"


class Member:
    """What one process of the benchmark does: it takes part in elections, or shares partitions."""

    def __init__(self, options: dict[str, Any]) -> None:
        self.options = options
        self.url: str = options["url"]
        self.write = Writer(options["folder"], options["who"])
        self.connect()

    def note(self, what: str, key: int | str, token: int, **more: Any) -> None:
        """Write to this process's event log that it has gained or lost ``key``, a partition or the leadership.
        ``what`` is "own" or "lost".
        """
        self.write(what, key=key, id=f"{self.write.who} {key} {token}", token=token, **more)

    def connect(self) -> None:
        """Connect to the server, without yet joining the election or asking for partitions."""

    def join(self) -> None:
        """Start competing for the leadership, or for a share of the partitions."""
        raise NotImplementedError

    def leave(self) -> None:
        """Give up this process's leadership or partitions, so that other processes take them over."""


class HoldfastMember(Member):
    """The base class of the benchmark's worker processes that use holdfast. It logs when the process gains and loses a
    partition or the leadership.
    """

    hf: Client

    def connect(self) -> None:
        self.hf = holdfast.connect(self.url)
        self.hf.ping()

    def own(self, key: int | str, lease: Lease) -> bool:
        """Record that this process owns a partition. Return False if its lease has already ended."""
        at = now()
        if not lease.remaining_s:  # the process was paused for longer than the lease
            return False
        self.note("own", key, lease.token, at=at)
        return True

    def lost(self, key: int | str, lease: Lease) -> None:
        """Record that this process no longer owns a partition.

        The recorded time is now, or the end of the lease if that was earlier.
        """
        deadline = lease._claim_state.validity.deadline  # pyright: ignore[reportPrivateUsage]
        self.note("lost", key, lease.token, at=min(now(), deadline), why=lease.state)

    def leave(self) -> None:
        self.hf.close()


class Candidate(HoldfastMember):
    """A benchmark process that runs for leader in a loop. Whenever it resigns or loses the
    leadership, it rejoins the election.
    """

    leadership: Any = None

    def join(self) -> None:
        threading.Thread(target=self._campaign, daemon=True).start()

    def _campaign(self) -> None:
        while True:
            try:
                leadership = self.hf.election(NAME, ttl_s=self.options["ttl_s"]).campaign(self.write.who.encode())
            except Misuse:  # the client is closed, since the member has left
                return
            except HoldfastError as trouble:
                self.write("note", text=str(trouble))
                continue
            if self.own("leader", leadership):
                self.leadership = leadership
                if leadership.wait_lost():
                    self.lost("leader", leadership)

    def resign(self) -> None:
        self.lost("leader", self.leadership)
        self.leadership.resign()


class Owner(HoldfastMember):
    """A benchmark process that shares numbered partitions of work with other processes, using holdfast. It logs each
    partition that it gains or loses.
    """

    share: Any = None

    def join(self) -> None:
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self) -> None:
        partitions = self.hf.partitions(NAME, self.options["count"], ttl_s=self.options["ttl_s"])
        with partitions.join() as self.share:
            for event in self.share.events():
                (self.own if event.kind == "ASSIGNED" else self.lost)(event.partition, event.lease)

    def leave(self) -> None:
        if self.share is not None:
            self.share.leave()
        super().leave()
