"""How a store remembers where an imported value came from. No I/O.

The counter of an imported value is a time in whole milliseconds, so its last three digits are free. With the writer ID,
they form the `ImportTag`, which travels with each replica, and means nothing to a client that does not import.

| digits | the value came from |
| --- | --- |
| `UNRECORDED` | a release that records no sources |
| `RESTORED` | a file, or a call of ``restore`` |
| `FROM_SERVER` | one run of an import from Redis. The nodes keep its `SourceIdentity` in a bookmark |
| any other | an import whose counter had to follow that of a recent write. Without a bookmark, it is unknown |
"""

import json
from typing import NamedTuple

from .record import WriteStamp

TAG_DIGITS = 1000
UNRECORDED = 0
RESTORED = 500
FROM_SERVER = range(600, 990)

REMEMBERED_MS = 365 * 24 * 3_600_000
"""How long the nodes keep the source of an import."""

UPTIME_ERROR_S = 2.0
"""Redis reports its uptime in whole seconds."""


class ImportTag(NamedTuple):
    """What all values of one import have in their stamps."""

    digits: int
    writer: int

    @property
    def can_have_bookmark(self) -> bool:
        return self.digits not in (UNRECORDED, RESTORED)

    @property
    def bookmark(self) -> str:
        return f"import:{self.digits}:{self.writer}"


def tag_of(stamp: WriteStamp) -> ImportTag:
    return ImportTag(stamp.counter % TAG_DIGITS, stamp.writer)


class SourceIdentity(NamedTuple):
    """A database of a Redis server, as an import saw it."""

    where: str
    database: int
    addresses: list[str]
    """The address as it was given, and as it was resolved. A local one includes the name of the machine."""
    ids: list[str]
    """The IDs of the server's process and of its replication stream. There are none if INFO is forbidden."""
    seen_s: float
    local_uptime_s: float
    """The server's uptime if it has a local address, or else 0."""

    def continues(self, earlier: SourceIdentity) -> bool:
        """Return whether this is the source of an ``earlier`` import, perhaps restarted or at another address."""
        if self.database != earlier.database:
            return False
        if not set(self.ids).isdisjoint(earlier.ids):
            return True
        # One local port may be forwarded to one shard after the other. Unlike a restarted server, the second shard
        # was already running when the first was seen.
        ran_beside = self.local_uptime_s > abs(self.seen_s - earlier.seen_s) + UPTIME_ERROR_S
        if ran_beside and earlier.ids:
            return False
        return not set(self.addresses).isdisjoint(earlier.addresses)

    def pack(self) -> bytes:
        return json.dumps(self._asdict()).encode()


def unpack_source(data: bytes) -> SourceIdentity:
    fields = json.loads(data)
    return SourceIdentity._make(fields[name] for name in SourceIdentity._fields)
