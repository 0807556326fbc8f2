"""A test workload modelled on Jepsen's set test. Worker processes add unique elements to a set, and all acknowledged
elements must be there at the end.

There are two copies of the set. One is stored on the server, with one entry per element, and is protected by fencing
tokens. The other is a list in an ordinary file, which is read, extended and written back.
"""

from collections.abc import Iterator
from typing import Any, override

from ....model import Change
from ....sync import Client, Lease
from ..member import StormMember
from .register import RegisterFile
from .twice import WORK_S, KeptTwice

LOCK = "set"
FENCED = "cell set"
BARE = "file set"


class Sets(KeptTwice):
    """A test workload in which processes add unique elements to shared sets while they hold a lock."""

    # This test adds every element to two sets, for comparison. One set is stored on the server and uses fencing tokens,
    # so it must not lose any successful addition. The other is stored in a file without fencing, and may lose some.

    name = LOCK
    title = "elements are added to a set under a lock, and all acknowledged ones must be there"
    checkers = ("admission", "tokens", "fairness", "orphans", "progress", "agreement", "writes")
    turnstiles = (f"lock:{LOCK}",)
    cells = (LOCK,)
    fenced = FENCED
    bare = (BARE,)

    def __init__(self, member: StormMember) -> None:
        super().__init__(member)
        self.added = 0

    @override
    def turn(self) -> None:
        super().turn()
        self.member.pause(WORK_S)

    @override
    def change(self, lease: Lease) -> None:
        self.added += 1
        element = f"{self.member.who}-{self.added}"
        with self.recorder.call("add", BARE, value=element, token=lease.token):
            elements: list[str] = self.file.read() or []
            self.member.pause(WORK_S)
            self.file.write([*elements, element])
        with self.recorder.call("add", FENCED, value=element, token=lease.token):
            self.cell.open(lease).put(changes=[Change(element, b"", create=True)])

    @classmethod
    @override
    def finals(cls, client: Client, options: dict[str, Any]) -> Iterator[dict[str, Any]]:
        yield {"key": FENCED, "of": "set", "value": sorted(client.cell(LOCK).read().entries)}
        yield {"key": BARE, "of": "set", "value": RegisterFile(options["folder"], LOCK).read() or []}
