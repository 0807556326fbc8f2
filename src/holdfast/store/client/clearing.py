"""Deletes all keys of a store, also those that other clients change without a pause.

A tombstone takes its stamp from the clock. By the time it arrives from a distant client, a busy key has a later fence,
and refuses it. So the next tombstone is dated ahead. Any stamp above those that a write has read is a valid one, and
other clients exceed it only once they have seen it.

The tombstones are the progress. A call that is repeated scans all keys again, since it must also delete those that
were written in between, but it writes only what is left.
"""

from collections.abc import Mapping
from typing import Protocol

from ...errors import Unavailable
from ..data.record import Record, RecordKey, WriteStamp, highest_stamp
from ..data.requests import Operation, ScanRecords, ScanReply
from ..maintenance.access import StoreAccess
from ..maintenance.sending import checked
from ..protocol.background import PatientRun
from ..protocol.register import RegisterProtocol
from .scan import PAGE, ask

STEP_S = 10.0
"""The timeout for one attempt at a page of keys."""

TRIES = 8
"""How often a tombstone is sent."""

LEAST_LEAD_S = 0.005
MOST_LEAD_S = 2.0
"""How far ahead a tombstone is dated after a refusal. The lead doubles with each attempt."""


class ClearingClient(StoreAccess, Protocol):
    @property
    def registers(self) -> RegisterProtocol:
        """The client's quorum operations."""
        ...


async def delete_all(store: ClearingClient) -> None:
    """Delete each key that any node lists. Raise `Unavailable` if so many are silent that a key could be missed."""
    epoch = None
    # A change of nodes can carry a key from a node that is still to be scanned to one that is not.
    while epoch != store.map.epoch:
        epoch = store.map.epoch
        errors = [await _delete_listed(store, name) for name in store.map.servers]
        silent = [error for error in errors if error is not None]
        if len(silent) >= store.map.replicas and epoch == store.map.epoch:
            raise silent[0]


async def _delete_listed(store: ClearingClient, name: str) -> Unavailable | None:
    """Delete the keys that the node ``name`` lists. Return its error if it does not answer."""
    cursor = None
    while cursor != 0:
        try:
            answers = await store.execute(ask({name: (ScanRecords(cursor or 0, PAGE),)}))
            page: ScanReply = checked(name, answers[name])[0]
        except Unavailable as error:
            return error
        cursor = page.cursor
        now_ms = store.now_ms()
        live = {key: head.highest for key, head in page.records if head.value_at(now_ms) is not None}
        await _delete(store, live)
    return None


async def _delete(store: ClearingClient, left: Mapping[RecordKey, WriteStamp]) -> None:
    """Delete the keys ``left``, each of which comes with a stamp to exceed."""
    lead_s = 0.0
    for _ in range(TRIES):
        if not left:
            return
        began = store.now()
        left = await store.execute(_write_tombstones(store.registers, left, lead_s, began + STEP_S))
        lead_s = min(MOST_LEAD_S, max(LEAST_LEAD_S, 2 * lead_s, store.now() - began))
    if left:
        raise Unavailable(
            f"store {store.map.name!r}: not all keys were deleted, since other clients keep changing the key "
            f"{next(iter(left)).key[:40]!r}; call clear() again"
        )


def _write_tombstones(
    registers: RegisterProtocol, above: Mapping[RecordKey, WriteStamp], lead_s: float, until: float
) -> Operation[dict[RecordKey, WriteStamp]]:
    """Return the keys whose tombstones were refused, each with a stamp that outranks that tombstone."""
    registers.health.count_request()
    run = PatientRun(registers, until, registers.map.is_cache)
    keys = list(above)
    highest = list(above.values())
    if not run.is_cache:
        found = yield from run.read(keys, heads=True, precedes_write=True)
        highest = [highest_stamp(heads.values(), known) for heads, known in zip(found, highest, strict=True)]
    now_ms = registers.wall_ms()
    lead = int(lead_s * 1_000_000)  # a counter runs with the clock, in microseconds
    stamps = [stamp._replace(counter=stamp.counter + lead) for stamp in map(registers.next_stamp, highest)]
    counts = yield from run.write([(key, Record(stamp, None, now_ms)) for key, stamp in zip(keys, stamps, strict=True)])
    return {
        key: max(stamp, votes.highest)
        for key, stamp, votes in zip(keys, stamps, counts, strict=True)
        # A cache's write reads nothing first, so a record that outranks the tombstone may be an old one.
        if not votes.won or (votes.overtaken and run.is_cache)
    }
