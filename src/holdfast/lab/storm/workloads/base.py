"""The base class of the workloads."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator, Iterator
from typing import Any, ClassVar

from ....clock import now
from ....contract import Capabilities
from ....errors import HoldfastError
from ....sync import Client, Lease
from ..member import StormMember

WAIT_S = 20.0
"""How many seconds a test process waits for a lock before it gives up and tries again."""


class Workload:
    """An activity that each process of a fault-injection test repeats in a loop, such as incrementing a counter."""

    # The constructor does no I/O. It raises `Unsupported` if the engine under test lacks a
    # feature that this workload needs.

    name: ClassVar[str]
    """The name that users give on the command line."""
    title: ClassVar[str]
    """A description for users."""
    checkers: ClassVar[tuple[str, ...]]
    """The names of the checkers that judge this workload's history."""
    capacities: ClassVar[dict[str, int]] = {}
    """The number of permits of each lock that allows several holders, such as a semaphore. Locks that are
    not listed have one permit.
    """
    needs: ClassVar[tuple[str, ...]] = ("cells",)
    """The features that the engine under test must support, as names of fields of `Capabilities`."""
    turnstiles: ClassVar[tuple[str, ...]]
    """The locks that this workload uses, each written as ``kind:name``.

    The test may evict their holders as an injected fault. After the test, nobody may still hold them or wait for them.
    """
    also_watched: ClassVar[tuple[str, ...]] = ()
    """Further turnstiles on which members and engine must agree. Nobody is evicted from them."""
    waits_long: ClassVar[bool] = False
    """Whether a turn may wait for long. A member that finishes closes its client without waiting for that turn."""
    cells: ClassVar[tuple[str, ...]] = ()
    """The names of the values that this workload stores on the server. They are deleted after the test."""
    fenced: ClassVar[str] = ""
    """The prefix for the names of this workload's values that are protected by fencing tokens. The test's history
    records operations under those names.
    """
    bare: ClassVar[tuple[str, ...]] = ()
    """The names, in the test's history, of the data that this workload keeps in bare files, without fencing.

    A process whose lease has expired can still overwrite such a file, so updates may be lost.
    """

    def __init__(self, member: StormMember) -> None:
        self.member = member
        self.recorder = member.recorder
        self.prepare(member.client)

    def prepare(self, client: Client) -> None:
        """Create the locks and other objects that this workload uses during the fault-injection test."""

    def turn(self) -> None:
        """Run one iteration of this test workload, such as one increment of a counter."""
        raise NotImplementedError

    def end(self) -> None:
        """Close everything that this test workload has opened. Called after its last iteration."""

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
        """Return whether ``key`` names a lock or a server-side value that this test workload uses.

        Some workloads also write local files. Those have their own consistency check, so their names give False.
        """
        return key in (*cls.turnstiles, *cls.also_watched) or bool(cls.fenced and key.startswith(cls.fenced))

    @classmethod
    def finals(cls, client: Client, options: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Read the final values from the server at the end of a fault-injection test, such as a counter's total.

        Yield one dict per value, to be added to the test's log.
        """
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
        """Hold the lock ``key`` during a ``with`` block, and record that in the test's event log.

        ``take()`` must acquire the lock, with ``weight`` permits if it is a semaphore. Yield the lease, or None if
        acquiring failed.
        """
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
        try:
            yield lease
        finally:
            self.recorder.releasing(lease)
            with contextlib.suppress(HoldfastError):
                lease.release()
