"""Keeps a store map in a cell of the engine. Any client can read it, and the holder of the store's lock changes it."""

import json
import shlex
from typing import NamedTuple, Self

from ..._util.secret_url import hide_variables
from ...contract import Capabilities
from ...core import cell as cells
from ...core.cell import CellOpening
from ...core.groups.watch import Watch
from ...core.locks import lease as leases
from ...core.locks.lease import LeaseBase
from ...core.locks.waiting import Queue
from ...core.session import Session
from ...errors import AcquireTimeout, Misuse
from ...model import NEVER_S, Change, Turnstile, check_name
from ..data.map import StoreMap
from ..data.marker import CACHE_FLAGS

TTL_S = 15.0
_PROGRESS = "progress"

BEGUN = 0
"""The epoch of a store that is still being created. Clients must not use it yet, even if its nodes are set up."""


class ChangeProgress(NamedTuple):
    """The progress of a change of nodes."""

    # The partitions that have moved, of all that have to.
    done: int
    of: int
    # The records and bytes that were copied. After a crash, some are copied and counted twice.
    copies: int = 0
    size: int = 0
    # The Unix times at which the data began to move, and of this report.
    began: float = 0.0
    at: float = 0.0


def turnstile_of(engine: Capabilities, name: str) -> Turnstile:
    """Return the turnstile of the store's lock. Raise `Unsupported` if the engine has no cells."""
    cells.check_cell(engine, name)
    return Turnstile("store", check_name(name, "store's name"), 1, announces=engine.groups)


@hide_variables
async def load(session: Session, name: str, *, as_cache: bool = False) -> StoreMap:
    """Return the map of the store ``name``. Raise `Misuse` if there is none, or with ``as_cache`` if it is no cache."""
    address = turnstile_of(session.engine.capabilities, name).address
    value = (await cells.read(session, address, ())).value
    map = None if value is None else StoreMap.from_bytes(value)
    if map is None or map.epoch == BEGUN:
        flags = f"--node URL … {CACHE_FLAGS}" if as_cache else "--node URL …"
        raise Misuse(
            f"there is no store {name!r} on this engine; create it: holdfast store create {shlex.quote(name)} {flags} "
            "(if your program lists its nodes, pass them with --node instead)"
        )
    if as_cache and (map.replicas, map.write, map.read) not in ((2, 1, 1), (1, 1, 1)):
        raise Misuse(
            f"the store {name!r} on this engine is not a cache, and clearing a cache would delete its data; "
            f"give the cache another name, and create it: holdfast store create NAME --node URL … {CACHE_FLAGS}"
        )
    return map


def watch(session: Session, name: str) -> Watch[StoreMap]:
    """Return a watch that yields the map now, and after each change."""
    turnstile = turnstile_of(session.engine.capabilities, name)

    async def see() -> tuple[StoreMap, float]:
        return await load(session, name), NEVER_S

    return Watch(session, turnstile, see)


async def progress(session: Session, name: str) -> ChangeProgress | None:
    """Return the progress of the last change of nodes, or None if none is recorded."""
    address = turnstile_of(session.engine.capabilities, name).address
    data = (await cells.read(session, address, [_PROGRESS])).entries.get(_PROGRESS)
    return None if data is None else ChangeProgress(*json.loads(data))


class MapCell:
    """The cell of a store map, opened under the store's lock."""

    def __init__(self, session: Session, lease: LeaseBase, opening: CellOpening, map: StoreMap | None) -> None:
        self._session = session
        self._lease = lease
        self._opening = opening
        self._map = map

    @classmethod
    async def open(cls, session: Session, name: str, timeout_s: float | None = 0.0) -> Self:
        """Take the store's lock, and open the cell. Raise `AcquireTimeout` after ``timeout_s``."""
        turnstile = turnstile_of(session.engine.capabilities, name)
        ttl_s = session.engine.capabilities.ttl_s or TTL_S
        claim_state = session.new_claim_state(turnstile, 1, ttl_s)
        lease = LeaseBase(session, claim_state)
        try:
            await leases.acquire(session, claim_state, Queue(), timeout_s)
        except AcquireTimeout as busy:
            if busy.held_back_s:
                raise
            raise AcquireTimeout(f"another process is changing the store {name!r} now: {busy}") from None
        try:
            opening = await cells.open_cell(session, turnstile.address, claim_state)
            map = StoreMap.from_bytes(opening.value) if opening.value is not None else None
        except BaseException:
            await session.undo(claim_state)
            raise
        return cls(session, lease, opening, map)

    @property
    def founded(self) -> bool:
        """Whether the store's creation has finished, so that clients may use it."""
        return self._map is not None and self._map.epoch != BEGUN

    @property
    def store(self) -> str:
        """The store's ID, or "" if there is no map yet."""
        return "" if self._map is None else self._map.store

    @property
    def map(self) -> StoreMap:
        """The saved map. Raises `Misuse` if there is none."""
        if self._map is None:
            raise Misuse(
                "there is no store of this name on this engine; create it: holdfast store create NAME --node URL …"
            )
        return self._map

    @hide_variables
    async def write(self, map: StoreMap, progress: ChangeProgress | None = None) -> None:
        """Save the map and the progress. Raise `StaleToken` if the lock was lost."""
        data = None if progress is None else json.dumps(progress).encode()
        await cells.put(self._session, self._opening, map.to_bytes(), [Change(_PROGRESS, data)])
        self._map = map

    async def close(self) -> None:
        """Release the store's lock."""
        await self._session.release(self._lease._held_claim_state())  # pyright: ignore[reportPrivateUsage]
