"""Cells of the asyncio API: stored values that only the current holder of a lease can write."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ..core import cell as cells
from ..core.locks import lease as leases
from ..core.locks.options import deadline
from ..core.session import Session
from ..model import CellSnapshot, Change
from ..pickling import StaysInProcess
from .lease import Lease
from .lifetime import AsyncClientBase
from .tasks import new_lock


class Cell:
    """A stored value that only the current holder of a lease can write. Made by `Client.cell`.

    A cell has one value in bytes, a version that rises with each write, and any number of small entries, each with a
    key and a value in bytes.
    """

    __slots__ = ("_client", "_name")

    def __init__(self, client: AsyncClientBase, name: str) -> None:
        self._client, self._name = client, name

    async def open(self, lease: Lease) -> OpenCell:
        """Open the cell (a value that only a lock's holder may write) under an exclusive ``lease``, and read its value.

        From then on, the cell refuses every write under an older lease. Raises `StaleToken` if the cell was already
        opened under a newer lease, `LeaseLost` if ``lease`` was lost, and `Misuse` if the cell belongs to another lock.
        """
        session = self._client.session
        return OpenCell(session, await cells.open_cell(session, self._name, leases.claim_state_of(session, lease)))

    async def read(
        self, keys: Sequence[str] | None = None, *, with_value: bool = True, timeout_s: float | None = None
    ) -> CellSnapshot:
        """Read the cell's value, its version and its entries (key-value pairs stored beside the value).

        Reading needs no lease, and does not disturb writers. ``keys`` selects the entries to read; the
        default is all. ``with_value=False`` leaves out the value, which is much faster if the value is large
        and you only need a few entries.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds, which defaults to the
        client's ``patience_s`` option.
        """
        session = self._client.session
        return await cells.read(session, self._name, keys, with_value, deadline(session.runtime, timeout_s))

    async def drop(self) -> bool:
        """Delete this cell, with its value and all its entries. Return whether it existed.

        This needs no lease. Use it only when nobody writes to the cell any more: a new cell of the same name would
        accept writes under outdated leases that the deleted cell refused.
        """
        session = self._client.session
        return await session.call(session.engine.drop(self._name))


class OpenCell(StaysInProcess):
    """A cell (a stored value) that `Cell.open` has opened for writing under a lease.

    All its methods raise `StaleToken` once the cell was opened under a newer lease.
    """

    __slots__ = ("_lock", "_opening", "_session")

    def __init__(self, session: Session, opening: cells.CellOpening) -> None:
        self._session, self._opening, self._lock = session, opening, new_lock(session)

    @property
    def value(self) -> bytes | None:
        """The value stored in this cell, as of this object's last read or write. It is None if no value has
        been written to the cell yet.
        """
        return self._opening.value

    @property
    def version(self) -> int:
        """The version number of this cell (a value that only a lock's holder may write). It increases each time the
        cell is written, or opened for writing.
        """
        return self._opening.version

    @property
    def token(self) -> int:
        """The fencing token of the lease with which this stored value was opened. Every write
        through this object carries it.
        """
        return self._opening.fence.token

    async def put(self, value: bytes | None = None, changes: Sequence[Change] = ()) -> tuple[bool, ...]:
        """Write the value, if one is given, and change entries, all in one atomic step.

        Returns for each change whether it was made. It is False if an entry to delete does not exist, or if a `Change`
        has ``create=True`` and its entry exists already.

        Raises `StaleToken` if the cell was opened under a newer lease, `Unavailable` if nothing was written, and
        `OutcomeUnknown` if no reply came within the client's ``patience_s``. In the last case the write may have been
        made or may still be made, but never after a later `put` of this object.
        """
        self._session.refuse_fork()
        async with self._lock:
            return await cells.put(self._session, self._opening, value, changes)

    async def set(self, key: str, value: bytes, create: bool = False) -> bool:
        """Store ``value`` under ``key`` in this cell's key-value entries, and return True.

        With ``create=True``, an existing entry is left unchanged and False is returned.
        Raises the same errors as `put`.
        """
        return (await self.put(changes=[cells.entry(key, value, create)]))[0]

    async def delete(self, key: str) -> bool:
        """Delete the entry with this key, and return whether it existed. Raises the same errors as `put`."""
        return (await self.put(changes=[Change(key, None)]))[0]

    async def __getitem__(self, key: str) -> bytes:
        """Return the entry with this key, as ``await cell[key]``. Raises KeyError if there is none."""
        return (await self.entries([key]))[key]

    async def entries(self, keys: Sequence[str] | None = None) -> Mapping[str, bytes]:
        """Return the entries that this cell stores under ``keys``, as a mapping from key to value.
        Missing keys are left out.

        If ``keys`` is None, return all entries.
        """
        self._session.refuse_fork()
        async with self._lock:
            return (await cells.read_own(self._session, self._opening, keys)).entries
