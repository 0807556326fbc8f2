"""The base class of the workloads."""

import contextlib
from collections.abc import Callable, Generator, Iterator
from typing import Any, ClassVar

from ...._util.clock import now
from ....contract import Capabilities
from ....errors import HoldfastError
from ....sync import Client, Lease
from ..member import StormMember

WAIT_S = 20.0
"""How many seconds a test process waits for a lock before it gives up and tries again."""


class Workload:
    """An activity that each member of a storm repeats, such as incrementing a counter.

    The constructor does no I/O. It raises `Unsupported` if the engine lacks something that the workload needs.
    """

    name: ClassVar[str]
    """The name that users give on the command line."""
    title: ClassVar[str]
    """A description for users."""
    checkers: ClassVar[tuple[str, ...]]
    """The names of the checkers that judge this workload's history."""
    capacities: ClassVar[dict[str, int]] = {}
    """The capacities of the turnstiles, where they are not 1."""
    needs: ClassVar[tuple[str, ...]] = ("cells",)
    """The fields of `Capabilities` that must be true."""
    turnstiles: ClassVar[tuple[str, ...]]
    """The turnstiles, as ``kind:name``. Their claims may be evicted, and none may be left after the storm."""
    also_watched: ClassVar[tuple[str, ...]] = ()
    """Further turnstiles on which members and engine must agree. Nobody is evicted from them."""
    waits_long: ClassVar[bool] = False
    """Whether a turn may wait for long. A member that finishes closes its client without waiting for that turn."""
    cells: ClassVar[tuple[str, ...]] = ()
    """The workload's cells, which are deleted after the storm."""
    fenced: ClassVar[str] = ""
    """The prefix of the keys, in the history, of fenced values."""
    bare: ClassVar[tuple[str, ...]] = ()
    """The keys, in the history, of data in bare files.

    An expired holder can overwrite those, so updates may be lost.
    """

    def __init__(self, member: StormMember) -> None:
        self.member = member
        self.recorder = member.recorder
        self.prepare(member.client)

    def prepare(self, client: Client) -> None:
        """Create the locks and other objects that the workload uses."""

    def turn(self) -> None:
        """Run one iteration, such as one increment."""
        raise NotImplementedError

    def end(self) -> None:
        """Close what the workload has opened, after its last turn."""

    @classmethod
    def lacks(cls, capabilities: Capabilities) -> str:
        """Return what this workload needs and an engine does not have, or "" if it can run there."""
        return next((need.replace("weighted", "weights") for need in cls.needs if not getattr(capabilities, need)), "")

    @classmethod
    def period_s(cls, ttl_s: float) -> float:
        """Return how long the claims on `also_watched` last, if that is not the storm's ``ttl_s``; otherwise 0."""
        return 0.0

    @classmethod
    def owns(cls, key: str) -> bool:
        """Return whether ``key`` is one of the workload's turnstiles or fenced values. Bare files are checked apart."""
        return key in (*cls.turnstiles, *cls.also_watched) or bool(cls.fenced and key.startswith(cls.fenced))

    @classmethod
    def finals(cls, client: Client, options: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Read the final values, and yield the fields of a ``final`` event for each."""
        yield from ()

    @contextlib.contextmanager
    def noted(self) -> Generator[None]:
        """Suppress any `HoldfastError` raised in the ``with`` block, and record it as a note in the test's history."""
        try:
            yield
        except HoldfastError as trouble:
            self.member.write("note", text=f"{self.name}: {type(trouble).__name__}: {trouble}")

    @contextlib.contextmanager
    def holding(self, key: str, take: Callable[[], Lease], weight: int = 1) -> Generator[Lease | None]:
        """Hold the lock ``key``, which ``take()`` acquires, and record that. Yield None if acquiring failed."""
        since = now()
        self.recorder.ask(key, weight)
        try:
            lease = take()
        except HoldfastError as trouble:
            self.recorder.gave_up(key, type(trouble).__name__)
            self.member.pause(0.1)
            yield None
            return
        self.recorder.returned(lease, since)
        note_stop = self.recorder.awaits(lease, "on_lost")
        lease.on_lost(note_stop)
        try:
            yield lease
        finally:
            note_stop()
            self.recorder.releasing(lease)
            with contextlib.suppress(HoldfastError):
                lease.release()
