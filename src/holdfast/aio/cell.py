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
        """Get write access to this stored value (cell), and read it. ``lease`` must be the lease of an exclusive lock.

        From now on, the cell refuses writes from all earlier holders of the lock.

        Raises `StaleToken` if a later holder has already opened the cell, and `LeaseLost` if ``lease`` was lost. Raises
        `Misuse` if the cell belongs to another lock.
        """
        session = self._client.session
        return OpenCell(session, await cells.open_cell(session, self._name, leases.claim_state_of(session, lease)))

    async def read(
        self, keys: Sequence[str] | None = None, *, with_value: bool = True, timeout_s: float | None = None
    ) -> CellSnapshot:
        """Read this stored value, its version, and the key-value entries that are stored beside it.

        Reading needs no lease, and does not disturb writers. ``keys`` selects the entries to read; the
        default is all. ``with_value=False`` leaves out the value, which is much faster if the value is large
        and you only need a few entries.

        Raises `Unavailable` if the backend does not answer within ``timeout_s`` seconds. The default is the client's
        request timeout, ``patience_s``.
        """
        session = self._client.session
        return await cells.read(session, self._name, keys, with_value, deadline(session.runtime, timeout_s))

    async def drop(self) -> bool:
        """Delete this lock-protected value (cell) from the server, with all its key-value entries.
        Return whether it existed.

        This needs no lease, so use it only when nobody writes to the cell any more. The server also forgets the cell's
        fencing token. If the cell is created again, a former holder of the lock could write to it.
        """
        session = self._client.session
        return await session.call(session.engine.drop(self._name))


class OpenCell(StaysInProcess):
    """A handle through which the holder of a lock writes a stored value (a cell). `Cell.open` returns it.

    As soon as a later holder of the lock calls `Cell.open`, all methods of this handle raise `StaleToken`.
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
        """The version number of this lock-protected value.

        Every write increases it. So does every call of `Cell.open` that gives a lock holder write access.
        """
        return self._opening.version

    @property
    def token(self) -> int:
        """The fencing token that is sent with every write through this object. It comes from the lease that
        was passed to `Cell.open`.
        """
        return self._opening.fence.token

    async def put(self, value: bytes | None = None, changes: Sequence[Change] = ()) -> tuple[bool, ...]:
        """Write to this cell in one atomic step. A cell is a lock-protected record with one main
        value and a dict of entries.

        ``value``, if given, replaces the main value. Each `Change` in ``changes`` names one
        entry, and sets or deletes it.

        Returns one bool per change, which says whether the change was made. Deleting a missing entry gives False. A
        `Change` with ``create=True`` means "set only if absent", and gives False if the entry exists.

        Raises `StaleToken` if a later holder of the lock has taken over write access with `Cell.open`. Raises
        `Unavailable` if nothing was written.

        Raises `OutcomeUnknown` if no reply came within the client's request timeout, ``patience_s``. The write may then
        have been made, or may still be made. But it never takes effect after a later `put` on this object.
        """
        self._session.refuse_fork()
        async with self._lock:
            return await cells.put(self._session, self._opening, value, changes)

    async def set(self, key: str, value: bytes, create: bool = False) -> bool:
        """Store ``value`` under ``key`` in this lock-protected record, and return whether it was stored.

        By default, an existing value is overwritten. ``create=True`` means "create only": if the key exists, nothing
        changes and the result is False.

        Raises the same errors as `put`.
        """
        return (await self.put(changes=[cells.entry(key, value, create)]))[0]

    async def delete(self, key: str) -> bool:
        """Delete the entry with this key, and return whether it existed. Raises the same errors as `put`."""
        return (await self.put(changes=[Change(key, None)]))[0]

    async def __getitem__(self, key: str) -> bytes:
        """Fetch the bytes stored under ``key`` from the server. Raises KeyError if there are none.

        Each lookup, such as ``data = await cell[key]``, is a network request.
        """
        return (await self.entries([key]))[key]

    async def entries(self, keys: Sequence[str] | None = None) -> Mapping[str, bytes]:
        """Fetch the key-value entries of this lock-protected record from the server.

        ``keys`` selects the entries to read; the default is all. Keys that do not exist are left out.
        """
        self._session.refuse_fork()
        async with self._lock:
            return (await cells.read_own(self._session, self._opening, keys)).entries
