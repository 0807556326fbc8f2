"""The base class of the workloads."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator, Iterator
from typing import Any, ClassVar

from ....errors import HoldfastError
from ....sync import Client, Lease
from ..member import StormMember

WAIT_S = 20.0
"""How long a member waits for a lock before it gives up and asks again."""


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
    """The capacity of each key whose capacity is not 1."""
    needs: ClassVar[tuple[str, ...]] = ("cells",)
    """The `Capabilities` that the engine must have."""
    turnstiles: ClassVar[tuple[str, ...]]
    """The addresses of the queues that this workload uses. Their claims may be evicted, and none may be left at the
    end.
    """
    cells: ClassVar[tuple[str, ...]] = ()
    """The cells to delete at the end."""
    fenced: ClassVar[str] = ""
    """The prefix of the keys whose values are stored in cells."""
    bare: ClassVar[tuple[str, ...]] = ()
    """Keys of values in plain files. Updates can be lost there, since a lock alone cannot prevent that."""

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
    def owns(cls, key: str) -> bool:
        """Return whether the lock or stored value named ``key`` belongs to this test workload."""
        # Some workloads also keep a copy of their data in an ordinary file. Its key is left out here on purpose. The
        # file has no fencing, so lost updates are expected there, and they are reported separately.
        return key in cls.turnstiles or bool(cls.fenced and key.startswith(cls.fenced))

    @classmethod
    def finals(cls, client: Client, options: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Read the final state of this workload's stored values. This is called once the test is over.

        Yield each value as a dict, to be recorded in the test's history as a "final" event.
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
        """Acquire the lock ``key`` by calling ``take``, hold it during the ``with`` block, and record in the
        test's history when it was held.
        """
        # Yields the lease, or None if the lock could not be acquired. `weight` is how much of the lock's capacity is
        # requested, such as two permits of a semaphore.
        self.recorder.ask(key, weight)
        try:
            lease = take()
        except HoldfastError as trouble:
            self.recorder.gave_up(key, type(trouble).__name__)
            self.member.pause(0.1)
            yield None
            return
        try:
            yield lease
        finally:
            self.recorder.releasing(lease)
            with contextlib.suppress(HoldfastError):
                lease.release()
