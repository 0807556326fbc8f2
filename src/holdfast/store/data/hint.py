"""What a node keeps of a write that another node has missed. No I/O.

A hint makes the store notice the gap, and speeds up its repair. The comparison that follows each delivery brings
whatever the hints lack. So a hint may be small, and with `MOST_HINTS` that bounds their memory.

A delivery writes a hint's record to the node as it is. So a record without its value must not keep its stamp:
the node would seem to have the write, and no repair would bring the value.

In a cache, the hint for a value beyond `MOST_HINT_BYTES` therefore only removes the older value, and the repair copies
the new one.
"""

from .record import ABSENT, Record, RecordKey

MOST_HINT_BYTES = 512
"""The most bytes of key and value in one hint."""


def hint_for(key: RecordKey, record: Record, now_ms: int, *, strict: bool) -> tuple[RecordKey, Record]:
    """Return the hint for a write of ``record``. Delivering `ABSENT` changes nothing, so it only names a key."""
    if len(key.key) > MOST_HINT_BYTES:
        return RecordKey(key.partition, b""), ABSENT  # any key shows that the node has missed a write
    if record.value is None:
        return key, record
    if strict:
        return key, ABSENT  # the delivery copies the key from its replicas
    if len(key.key) + len(record.value) <= MOST_HINT_BYTES:
        return key, record
    if not record.stamp.writer:
        return key, ABSENT
    # The other replica of a cache may lose or evict the value, and then the missing node's older one would return.
    # A tombstone just below the write removes the older value, and gives way to any copy of the write itself.
    just_below = record.stamp._replace(writer=record.stamp.writer - 1)
    return key, Record(just_below, None, now_ms)
