"""Cells of the asyncio API."""

from collections.abc import AsyncIterator, Mapping, Sequence
from datetime import timedelta

from .._util.clock import in_seconds
from ..core import cell as cells
from ..core.locks import lease as leases
from ..core.locks.options import deadline
from ..core.session import Session
from ..model import CellSnapshot, Change
from .lease import Lease
from .lifetime import AsyncClientBase
from .tasks import new_lock
from .watch import follow


class Cell:
    """A value on the engine that only the current holder of a lease can write. Made by `Client.cell`.

    A cell has one value in bytes, a version that rises with each write, and any number of small entries, each with a
    key and a value in bytes.

    Always open a cell under the same lock. A cell exists until you call `drop`. The largest value depends on the
    engine: see ``Capabilities.max_value_bytes``. On SQLite, a value of many megabytes slows down the entries, so give
    such a value a cell of its own.
    """

    __slots__ = ("__dict__", "_client", "_name")

    def __init__(self, client: AsyncClientBase, name: str) -> None:
        self._client = client
        self._name = name

    async def open(self, lease: Lease) -> OpenCell:
        """Read this cell, and get write access to it. Earlier holders of the lock that protects it can then no longer
        write.

        ``lease`` is your lease on that lock, which must be exclusive.

        Raises `StaleToken` if a later holder already has write access, and `LeaseLost` if ``lease`` was lost. Raises
        `Misuse` if a different lock protects the cell.
        """
        session = self._client.session
        return OpenCell(session, await cells.open_cell(session, self._name, leases.claim_state_of(session, lease)))

    async def read(
        self, keys: Sequence[str] | None = None, *, with_value: bool = True, timeout_s: float | timedelta | None = None
    ) -> CellSnapshot:
        """Read this cell: its main value, its version and its key-value entries. Anyone may read at any time, without
        disturbing writers.

        ``keys`` selects the entries to read; the default is all. Pass ``with_value=False`` to skip the main value,
        which is much faster if that is large.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds. The default is the client's
        request timeout, ``patience_s``.
        """
        session = self._client.session
        return await cells.query(
            session, self._name, keys, with_value, deadline(session.runtime, in_seconds(timeout_s))
        )

    def watch(self, timeout_s: float | timedelta | None = None) -> AsyncIterator[CellSnapshot]:
        """Yield this cell as `read` returns it, and again each time its value or entries change.

        It polls four times a second, so quick changes may be skipped, but the latest is always yielded. Run only one
        watch of a cell in each process. It reads the whole cell only after a write, except in a document store, where
        each poll does, so keep a watched cell small there. A dropped cell appears as empty.

        The iterator ends after ``timeout_s`` seconds without a change; by default it never ends. It waits through
        outages of the engine, but raises `Unavailable` if it times out during one.
        """
        session = self._client.session
        return follow(session, cells.watch(session, self._name), in_seconds(timeout_s))

    async def drop(self) -> bool:
        """Delete this cell with all its entries. Return whether it existed.

        Call this only when nobody writes to the cell any more. Unlike a write, it does not check that you hold the
        cell's lock. It also erases the fence, so a former holder could write to the cell again.
        """
        return await cells.drop(self._client.session, self._name)


class OpenCell(cells.OpenCellBase):
    """A handle through which the holder of a lock writes a cell. `Cell.open` returns it.

    As soon as a later holder of the lock calls `Cell.open`, all methods of this handle raise `StaleToken`.

    A restart or failover of the engine can lose a write or the call of `Cell.open`, and yet keep the lease. The next
    call then ends the lease as lost, and raises an error that is both a `LeaseLost` and a `StaleToken`. A cell that is
    missing after a restart or failover is treated in the same way, even if another client has dropped it. The lock
    stays taken until the holder's block or job has ended. Without a block, it stays taken until `Lease.release`, for at
    most ``ttl_s``.
    """

    __slots__ = ("__dict__", "_lock", "_session")

    def __init__(self, session: Session, opening: cells.CellOpening) -> None:
        self._session = session
        self._opening = opening
        self._lock = new_lock(session)

    async def put(self, value: bytes | None = None, changes: Sequence[Change] = ()) -> tuple[bool, ...]:
        """Write to this cell in one atomic step.

        ``value``, if given, replaces the cell's value. Each item of ``changes`` sets or deletes one entry.

        Return one bool per change. It is False if the key to delete was missing, or if a key with ``create=True``
        already existed.

        Raises:

        - `StaleToken` if another writer has taken over, with a newer fencing token.
        - `Unavailable` if the engine could not be reached. Nothing was written.
        - `OutcomeUnknown` if no reply came within the client's timeout, ``patience_s``. The write may have happened, or
          may happen later. It cannot overwrite your next `put`.
        """
        self._session.refuse_fork()
        async with self._lock:
            return await cells.put(self._session, self._opening, value, changes)

    async def set(self, key: str, value: bytes, create: bool = False) -> bool:
        """Set the entry ``key`` to ``value``. Return whether the value was written.

        An existing key is overwritten, unless you pass ``create=True``. In that case it keeps its value, and the result
        is False.

        Like `put`, raises `StaleToken` if another writer has taken over, and `Unavailable` or `OutcomeUnknown` if the
        engine does not answer.
        """
        return (await self.put(changes=[cells.entry(key, value, create)]))[0]

    async def delete(self, key: str) -> bool:
        """Delete the entry with this key, and return whether it existed. Raises the same errors as `put`."""
        return (await self.put(changes=[Change(key, None)]))[0]

    async def __getitem__(self, key: str) -> bytes:
        """Fetch the entry ``key``. Raises KeyError if there is none.

        Each lookup, such as ``data = await cell[key]``, is a network request.
        """
        return (await self.entries([key]))[key]

    async def entries(self, keys: Sequence[str] | None = None) -> Mapping[str, bytes]:
        """Fetch this cell's entries from the engine.

        ``keys`` selects the entries to read; the default is all. Keys that do not exist are left out.
        """
        self._session.refuse_fork()
        async with self._lock:
            return (await cells.read_own(self._session, self._opening, keys)).entries
