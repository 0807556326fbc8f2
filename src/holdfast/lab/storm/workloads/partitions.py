"""A test workload in which worker processes divide partitions among themselves.

Each partition has a checkpoint that holds a counter. The partition's current owner keeps incrementing that counter.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ....sync import Client
from .base import Workload

NAME, COUNT = "shared", 12
SAVES_EVERY_S = 0.1
FENCED = "cell partition"


class Shares(Workload):
    """A test in which processes share partitions, and save a checkpoint for each partition.

    A partition must never have two owners at once, and no acknowledged checkpoint may be lost.
    """

    name = "partitions"
    title = f"processes share {COUNT} partitions, and save their progress on each"
    checkers = ("admission", "owners", "tokens", "orphans", "writes", "linearizable")
    needs = ("groups", "cells")
    turnstiles = tuple(f"partition:{NAME}/{number}" for number in range(COUNT))
    cells = (*turnstiles, f"partitions:{NAME}")
    fenced = FENCED

    def prepare(self, client: Client) -> None:
        self.partitions = client.partitions(NAME, COUNT, ttl_s=self.member.ttl_s)

    def turn(self) -> None:
        """Join the processes that share the test's partitions. Then repeatedly pick a partition that this process owns,
        and increment its counter.

        Other workloads do one iteration per call of `turn`. This one loops until the test ends.
        """
        revoked = self._on_revoked
        with self.partitions.join(on_revoked=revoked, name=self.member.who) as share:
            while not self.member.finishing.is_set():
                self.member.pause(SAVES_EVERY_S)
                owned = list(share.owned.items())
                if owned:
                    number, lease = self.member.random.choice(owned)
                    with self.noted(), self.recorder.call("incr", f"{FENCED} {number}", token=lease.token) as done:
                        value = int(lease.load() or 0) + 1
                        lease.save(b"%d" % value)
                        done["value"] = value

    def _on_revoked(self, number: int) -> None:
        """Write to the test's history that this process is giving up partition ``number``.

        This callback runs when the partition is revoked, just before the process releases it.
        """
        # Record the release before it happens. If we recorded it afterwards, the test could pause this process in
        # between. The history would then show it as the owner when it no longer was.
        self.recorder.releasing_key(f"partition:{NAME}/{number}")

    @classmethod
    def finals(cls, client: Client, options: dict[str, Any]) -> Iterator[dict[str, Any]]:
        for number, cell in enumerate(cls.turnstiles):
            yield {"key": f"{FENCED} {number}", "of": "counter", "value": int(client.cell(cell).read().value or 0)}
