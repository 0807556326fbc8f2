"""A workload that raises two counters under one lock: one in a cell, and one in a plain file."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ....sync import Client, Lease
from .register import RegisterFile
from .twice import WORK_S, KeptTwice

LOCK = "counter"
FENCED, BARE = "cell counter", "file counter"


class Counter(KeptTwice):
    """A workload for fault-injection tests, in which processes repeatedly increment shared
    counters while holding a lock.
    """

    # There are two counters. One is in a plain file. The other is in a cell (a stored value that rejects writes from
    # former lock holders), and must never lose an acknowledged increment.

    name = LOCK
    title = "read, add one, write back, under a lock"
    checkers = ("admission", "tokens", "fairness", "orphans", "progress", "writes", "linearizable")
    turnstiles = (f"lock:{LOCK}",)
    cells = (LOCK,)
    fenced, bare = FENCED, (BARE,)

    def change(self, lease: Lease) -> None:
        with self.recorder.call("incr", BARE, token=lease.token) as done:
            value = (self.file.read() or 0) + 1
            self.member.pause(WORK_S)
            self.file.write(value)
            done["value"] = value
        with self.recorder.call("incr", FENCED, token=lease.token) as done:
            cell = self.cell.open(lease)
            value = int(cell.value or 0) + 1
            self.member.pause(WORK_S)
            cell.put(b"%d" % value)
            done["value"] = value

    @classmethod
    def finals(cls, client: Client, options: dict[str, Any]) -> Iterator[dict[str, Any]]:
        yield {"key": FENCED, "of": "counter", "value": int(client.cell(LOCK).read().value or 0)}
        yield {"key": BARE, "of": "counter", "value": RegisterFile(options["folder"], LOCK).read() or 0}
