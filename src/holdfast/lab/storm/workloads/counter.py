"""A test workload that increments two counters under one lock. One is stored on the server and protected by fencing
tokens. The other is in an ordinary file.
"""

from collections.abc import Iterator
from typing import Any, override

from ....sync import Client, Lease
from .register import RegisterFile
from .twice import WORK_S, KeptTwice

LOCK = "counter"
FENCED = "cell counter"
BARE = "file counter"


class Counter(KeptTwice):
    """A fault-injection test in which processes increment two shared counters while holding a lock.

    One counter is protected by fencing tokens, and must never lose an acknowledged increment. The other is in an
    ordinary file, for comparison, and may lose some.
    """

    name = LOCK
    title = "read, add one, write back, under a lock"
    checkers = ("admission", "tokens", "fairness", "orphans", "progress", "agreement", "writes", "linearizable")
    turnstiles = (f"lock:{LOCK}",)
    cells = (LOCK,)
    fenced = FENCED
    bare = (BARE,)

    @override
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
    @override
    def finals(cls, client: Client, options: dict[str, Any]) -> Iterator[dict[str, Any]]:
        yield {"key": FENCED, "of": "counter", "value": int(client.cell(LOCK).read().value or 0)}
        yield {"key": BARE, "of": "counter", "value": RegisterFile(options["folder"], LOCK).read() or 0}
