"""Contains `KeptTwice`, the base class of test workloads that compare writes with and without fencing tokens.

These workloads apply each update to two copies of their data, under one lock. The copy on the server rejects writes
from former lock holders. The copy in an ordinary file does not.
"""

from __future__ import annotations

from ....sync import Client, Lease
from ..member import StormMember
from .base import WAIT_S, Workload
from .register import RegisterFile

WORK_S = 0.02


class KeptTwice(Workload):
    """The base class of test workloads that keep the same data twice, and change both copies under one lock.

    One copy is a cell (a stored value that refuses writes from former holders of the lock), and
    the other is a plain file.
    """

    # `self.file` is the unprotected copy of the data, on the local disk. A former lock holder can still overwrite it,
    # so updates to it can be lost.

    def __init__(self, member: StormMember) -> None:
        super().__init__(member)
        self.file = RegisterFile(member.folder, self.name)

    def prepare(self, client: Client) -> None:
        self.lock = client.lock(self.name, ttl_s=self.member.ttl_s)
        self.cell = client.cell(self.name)

    def turn(self) -> None:
        with self.holding(self.turnstiles[0], lambda: self.lock.acquire(WAIT_S)) as lease:
            if lease is not None:
                self.change(lease)

    def change(self, lease: Lease) -> None:
        """Make one update, such as incrementing a counter, in both copies of the test's data. The caller holds the
        lock, and passes its ``lease``.

        One copy is on the server, which checks fencing tokens. The other is in an ordinary file, and shows what
        goes wrong without that check.
        """
        raise NotImplementedError
