"""A JSON record in a cell that is named after a lock. Any client changes it, by holding that lock for a moment."""

import base64
import hashlib
import json
import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

from ..errors import AcquireTimeout, LeaseLost, Misuse, StaleToken, other_layout, shown
from ..model import NEVER_S, CellSnapshot, Turnstile, last_write_of, with_last_write
from . import cell as cells
from .contention.shared_answers import SharedAnswers
from .locks import lease as leases
from .locks.options import QUEUE, timeout_until
from .session import Session

LAYOUT = 1

LARGE_BYTES = 256
"""A longer record is read again only if its cell's head has changed. A shorter one costs little more than the head."""

VERSIONS_PER_UPDATE = 2
"""An update opens the cell and then writes to it."""

type Record = dict[str, Any]


def check_count(option: str, count: int, most: int) -> int:
    if type(count) is not int or not 1 <= count <= most:
        raise Misuse(f"{option} must be a whole number from 1 to {most}, not {shown(count)}")
    return count


def short_id(name: str) -> str:
    """Return 12 characters that stand for a name in a record."""
    return base64.b64encode(hashlib.blake2b(name.encode(), digest_size=9).digest()).decode()


class _RecordReads(SharedAnswers[CellSnapshot]):
    """A client's reads of records. These grow with the number of parties, and all parties read them."""

    _last_large: tuple[str, CellSnapshot] | None = None

    async def read(self, cell: str) -> CellSnapshot:
        """Return the cell as it was at some time during this call."""
        return await self.ask(cell, 1, partial(self._send, cell), NEVER_S)

    async def _send(self, cell: str, give_up_at: float) -> CellSnapshot:
        known_cell, known = self._last_large or ("", CellSnapshot())
        if known_cell == cell:
            head = await cells.read(self._session, cell, (), False, give_up_at)
            if _write_of(head) == _write_of(known):
                return known
            self._last_large = None
        found = await cells.read(self._session, cell, (), True, give_up_at)
        self._remember(cell, found)
        return found

    def note_write(self, opening: cells.CellOpening) -> None:
        """Remember a confirmed write, since a party that has counted down often waits next."""
        fence = opening.fence
        written = CellSnapshot(opening.value, opening.version, fence.token, fence.claim)
        self._remember(opening.cell, with_last_write(written, fence.opening, opening.put_id))

    def _remember(self, cell: str, snapshot: CellSnapshot) -> None:
        if len(snapshot.value or b"") > LARGE_BYTES and last_write_of(snapshot) is not None:
            self._last_large = cell, snapshot


def _write_of(snapshot: CellSnapshot) -> object:
    """Return what tells a cell's last write from all others. A version alone recurs after a drop or a failover."""
    return snapshot.version, snapshot.token, snapshot.claim, last_write_of(snapshot)


class GuardedRecord(NamedTuple):
    """A record, its lock, and the fields that it has before its first change."""

    lock: Turnstile
    ttl_s: float
    defaults: Record

    def _load(self, value: bytes | None) -> Record:
        record = {"layout": LAYOUT, **self.defaults, **json.loads(value or b"{}")}
        if record["layout"] != LAYOUT:
            raise other_layout(self.lock.address, record["layout"], LAYOUT)
        return record

    async def read(self, session: Session) -> Record:
        record, _ = await self.read_with_version(session)
        return record

    async def read_with_version(self, session: Session) -> tuple[Record, int]:
        snapshot = await session.parts[_RecordReads].read(self.lock.address)
        return self._load(snapshot.value), snapshot.version

    async def most_updates_since(self, session: Session, version: int) -> int:
        """Return at most how many updates were stored after ``version``, without reading the record."""
        head = await cells.read(session, self.lock.address, (), with_value=False)
        return math.ceil((head.version - version) / VERSIONS_PER_UPDATE)

    async def update(
        self, session: Session, changes: Callable[[Record], Awaitable[Record]], give_up_at: float = NEVER_S
    ) -> Record:
        """Store the fields that ``changes`` returns, and return the new record. No earlier update lands after this.

        ``changes`` is called again if the lock was lost, even if its result was stored. Raises `AcquireTimeout` if the
        lock is taken until ``give_up_at``.
        """
        runtime = session.runtime
        while True:
            claim_state = session.new_claim_state(self.lock, 1, self.ttl_s)
            try:
                await leases.acquire(session, claim_state, QUEUE, timeout_until(runtime, give_up_at))
                opening = await cells.open_cell(session, self.lock.address, claim_state)
                record = self._load(opening.value)
                if fields := await changes(record):
                    record |= fields
                    await cells.put(session, opening, json.dumps(record).encode(), ())
                    session.parts[_RecordReads].note_write(opening)
                return record
            except (StaleToken, LeaseLost) as error:
                session.refuse_closed()
                if runtime.now() >= give_up_at:
                    raise AcquireTimeout(f"{self.lock.address} was not free in time") from error
            finally:
                if not claim_state.ended:
                    await session.undo(claim_state)
                session.registry.release_unused(claim_state)  # a lost write has ended the lease, but not its claim
            await runtime.sleep(0.1 * runtime.random())

    async def drop(self, session: Session) -> bool:
        return await cells.drop(session, self.lock.address)
