"""Loads and saves a replicated store's list of servers (`StoreMap`), which is kept on the lock engine.

Any client can read the list. To change it, a client must hold the lock that protects it.
"""

from __future__ import annotations

import json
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

TTL_S = 15.0
_PROGRESS = "progress"

BEGUN = 0
"""The version number of a store's server list while the store is still being created. Clients must not use the store
yet, even if its servers have already been set up.
"""


class ChangeProgress(NamedTuple):
    """The progress of moving a store's data after its list of servers was changed."""

    # The number of partitions (groups of keys) that have moved so far.
    done: int
    # The total number of partitions to move.
    of: int
    # The number of records copied to their new servers so far. After a crash, some are copied and counted twice.
    copies: int = 0
    # The number of bytes of data copied to the new servers so far.
    size: int = 0
    # The Unix time at which the data began to move.
    began: float = 0.0
    # The Unix time of this progress report.
    at: float = 0.0


def turnstile_of(engine: Capabilities, name: str) -> Turnstile:
    """Return the identifier of the lock that a client must hold to add or remove servers of
    the key-value store ``name``.
    """
    # A key-value store keeps its configuration on the lock server. Raise `Unsupported` if that kind of lock
    # server cannot store values.
    cells.check_cell(engine, name)
    return Turnstile("store", check_name(name, "store's name"), 1, announces=engine.groups)


@hide_variables
async def load(session: Session, name: str) -> StoreMap:
    """Look up which servers make up the replicated key-value store called ``name``. Raise `Misuse` if no
    such store has been created.
    """
    address = turnstile_of(session.engine.capabilities, name).address
    value = (await cells.read(session, address, ())).value
    map = None if value is None else StoreMap.from_bytes(value)
    if map is None or map.epoch == BEGUN:
        raise Misuse(f"there is no store {name!r} on this engine; create it: holdfast store create {name} --node URL …")
    return map


def watch(session: Session, name: str) -> Watch[StoreMap]:
    """Return a `Watch` that yields the list of servers of the store ``name``, first as it is now
    and then after each change.
    """
    turnstile = turnstile_of(session.engine.capabilities, name)

    async def see() -> tuple[StoreMap, float]:
        return await load(session, name), NEVER_S

    return Watch(session, turnstile, see)


async def progress(session: Session, name: str) -> ChangeProgress | None:
    """Return how much data has moved since servers were last added to or removed from the key-value store ``name``.
    Return None if no progress is recorded.
    """
    address = turnstile_of(session.engine.capabilities, name).address
    data = (await cells.read(session, address, [_PROGRESS])).entries.get(_PROGRESS)
    return None if data is None else ChangeProgress(*json.loads(data))


class MapCell:
    """A handle for editing the saved list of servers of a replicated key-value store.

    The handle holds a distributed lock, so only one client at a time can edit the list. The list itself
    is saved on the lock server.
    """

    def __init__(self, session: Session, lease: LeaseBase, opening: CellOpening, map: StoreMap | None) -> None:
        self._session, self._lease, self._opening = session, lease, opening
        self._map = map

    @classmethod
    async def open(cls, session: Session, name: str, timeout_s: float | None = 0.0) -> Self:
        """Lock the server list of the key-value store ``name``, and return a handle for reading and changing that list.

        If another process holds the lock, wait up to ``timeout_s`` seconds, and then raise `AcquireTimeout`.
        The default is not to wait.
        """
        turnstile = turnstile_of(session.engine.capabilities, name)
        ttl_s = session.engine.capabilities.ttl_s or TTL_S
        claim_state = session.new_claim_state(turnstile, 1, ttl_s)
        lease = LeaseBase(session, claim_state)
        try:
            await leases.acquire(session, claim_state, Queue(), timeout_s)
        except AcquireTimeout as busy:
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
        """Whether the initial setup of the replicated key-value store has finished, so that clients may use it."""
        return self._map is not None and self._map.epoch != BEGUN

    @property
    def store(self) -> str:
        """The key-value store's unique ID, or "" if the store has not been created yet.

        Each server records the ID, and refuses requests that are meant for another store.
        """
        return "" if self._map is None else self._map.store

    @property
    def map(self) -> StoreMap:
        """The key-value store's saved list of servers. Raises `Misuse` if the store does not exist."""
        if self._map is None:
            raise Misuse(
                "there is no store of this name on this engine; create it: holdfast store create NAME --node URL …"
            )
        return self._map

    @hide_variables
    async def write(self, map: StoreMap, progress: ChangeProgress | None = None) -> None:
        """Save ``map`` as the key-value store's new server list. While data is moving between servers, pass
        ``progress`` to save that too.

        Raise `StaleToken` if this process has lost the lock that protects the list.
        """
        data = None if progress is None else json.dumps(progress).encode()
        await cells.put(self._session, self._opening, map.to_bytes(), [Change(_PROGRESS, data)])
        self._map = map

    async def close(self) -> None:
        """Release the lock that gives this process the right to change the store's list of servers."""
        await self._session.release(self._lease._held_claim_state())  # pyright: ignore[reportPrivateUsage]
