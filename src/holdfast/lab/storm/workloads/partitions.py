"""A test workload in which worker processes divide partitions among themselves.

Each partition has a checkpoint that holds a counter. The partition's current owner keeps incrementing that counter.
"""

from collections.abc import Callable, Iterator
from typing import Any, override

from ....sync import Client, Lease
from .base import Workload

NAME = "shared"
COUNT = 12
SAVES_EVERY_S = 0.1
MEMBERS = f"partitions:{NAME}"
FENCED = "cell partition"


class Shares(Workload):
    """A fault-injection test in which processes divide a fixed set of partitions among themselves. Each owner keeps
    saving a counter for its partitions.

    A partition must never have two owners at once, and no acknowledged save may be lost.
    """

    name = "partitions"
    title = f"processes share {COUNT} partitions, and save their progress on each"
    checkers = ("admission", "owners", "tokens", "orphans", "agreement", "writes", "linearizable")
    needs = ("groups", "cells")
    turnstiles = tuple(f"partition:{NAME}/{number}" for number in range(COUNT))
    also_watched = (MEMBERS,)
    cells = (*turnstiles, MEMBERS)
    fenced = FENCED

    @override
    def prepare(self, client: Client) -> None:
        self.partitions = client.partitions(NAME, COUNT, ttl_s=self.member.ttl_s)
        self._stop_notes: dict[int, Callable[[], None]] = {}

    @override
    def turn(self) -> None:
        """Join the partitions, and keep incrementing the counters of this member's, until the storm ends."""
        share = self.partitions.join(on_assigned=self._on_assigned, on_revoked=self._on_revoked, name=self.member.who)
        with share, self.recorder.member_of(MEMBERS):
            while not self.member.finishing.is_set():
                self.member.pause(SAVES_EVERY_S)
                owned = list(share.owned.items())
                if owned:
                    number, lease = self.member.random.choice(owned)
                    with self.noted(), self.recorder.call("incr", f"{FENCED} {number}", token=lease.token) as done:
                        value = int(lease.load() or 0) + 1
                        lease.save(b"%d" % value)
                        done["value"] = value

    @override
    def end(self) -> None:
        for number in list(self._stop_notes):  # these never got their `on_revoked`
            self._note_stop(number)

    def _on_assigned(self, number: int, lease: Lease) -> None:
        self._note_stop(number)  # in case the last ownership never got its `on_revoked`
        self._stop_notes[number] = self.recorder.awaits(lease, "on_revoked")

    def _note_stop(self, number: int) -> None:
        if (note_stop := self._stop_notes.pop(number, None)) is not None:
            note_stop()

    def _on_revoked(self, number: int) -> None:
        """Record that this member is about to release the partition ``number``."""
        self._note_stop(number)
        # Log first, and give up the partition afterwards. In the opposite order, the log could show this process as the
        # owner while another one has already taken over.
        self.recorder.releasing_key(f"partition:{NAME}/{number}")

    @classmethod
    @override
    def finals(cls, client: Client, options: dict[str, Any]) -> Iterator[dict[str, Any]]:
        for number, cell in enumerate(cls.turnstiles):
            yield {"key": f"{FENCED} {number}", "of": "counter", "value": int(client.cell(cell).read().value or 0)}
