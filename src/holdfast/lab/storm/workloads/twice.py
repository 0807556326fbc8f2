"""Contains `KeptTwice`, the base class of test workloads that compare writes with and without fencing tokens.

These workloads apply each update to two copies of their data, under one lock. The copy on the server rejects writes
from former lock holders. The copy in an ordinary file does not.
"""

from typing import override

from ....sync import Client, Lease
from ..member import StormMember
from .base import WAIT_S, Workload
from .register import RegisterFile

WORK_S = 0.02


class KeptTwice(Workload):
    """The base class of test workloads that show what fencing tokens prevent.

    They make each update twice under one lock: on the server, which checks the tokens, and in an ordinary file, which
    does not.
    """

    def __init__(self, member: StormMember) -> None:
        super().__init__(member)
        # For comparison, the test keeps an unprotected copy of its data in a file. A process can overwrite that copy
        # even after losing the lock.
        self.file = RegisterFile(member.folder, self.name)

    @override
    def prepare(self, client: Client) -> None:
        self.lock = client.lock(self.name, ttl_s=self.member.ttl_s)
        self.cell = client.cell(self.name)

    @override
    def turn(self) -> None:
        with self.holding(self.turnstiles[0], lambda: self.lock.acquire(WAIT_S)) as lease:
            if lease is not None:
                self.change(lease)

    def change(self, lease: Lease) -> None:
        """Make one update to a test's data, such as incrementing a counter. The caller holds the lock, with ``lease``.

        Subclasses must update two copies. The copy on the server rejects writes from former lock holders. The copy in a
        plain file accepts them, and so shows the damage that fencing tokens prevent.
        """
        raise NotImplementedError
