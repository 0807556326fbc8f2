"""Reads the string keys of a live Redis server, for an import."""

import platform
import re
import time
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from ..._transport.redis.connections import RedisConnection
from ..._transport.redis.protocol import CHANNELS, ErrorReply, exception_for, pack
from ..._transport.redis.target import target_at
from ..._util.clock import wall
from ..._util.secret_url import hide_variables
from ...errors import Misuse, OutcomeUnknown, Unavailable
from ..data.batches import batches
from ..data.sources import SourceIdentity
from ..data.validation import MOST_KEY_BYTES, MOST_VALUE_BYTES
from ..node.packing import literal_pattern
from .bulk import StoredItem, restorable

PAGE = 500

TIMEOUT_S = 10.0
"""The timeout of one try of a request."""

TRIES = 5

PAUSE_S = 0.1
"""By how much the pause grows with each try."""


OWN = "of holdfast itself"
"""The reason that an import reports for skipping holdfast's own keys."""

TOO_LARGE = "too large for a store"

ASSUMED_BYTES = 64 * 1024
"""The size by which values are batched if they cannot be measured."""

ELSEWHERE = ("MOVED ", "ASK ")
"""How a node of a Redis Cluster answers for a key of another node."""


class SourcePage(NamedTuple):
    items: list[StoredItem]
    left_out: list[tuple[bytes, str]]


class RedisSource:
    """Reads the keys and values of a Redis server, to copy them into a store."""

    @hide_variables
    def __init__(self, url: str, prefix: bytes = b"") -> None:
        self._target = target_at(url, False)
        self.prefix = prefix
        self._connection: RedisConnection | None = None

    @property
    def where(self) -> str:
        return self._target.where

    def identity(self) -> SourceIdentity:
        """Return what a later import can recognize this source by."""
        try:
            info = b"".join(self._ask([pack("INFO", "server"), pack("INFO", "replication")])).decode(errors="replace")
        except Misuse:
            info = ""  # this user may not run INFO
            self.size()  # raises if it was the login that was refused
        assert self._connection is not None
        addresses = [self.where]
        is_local = "path" in self._target.options
        if not is_local:
            host, port, *_ = self._connection.sock.getpeername()
            host = "127.0.0.1" if host == "::1" else host
            addresses.append(f"{host}:{port}")
            is_local = host.startswith("127.")
        uptime = re.search(r"^uptime_in_seconds:(\d+)", info, re.MULTILINE)
        return SourceIdentity(
            where=self.where,
            database=int(self._target.options.get("db", 0)),
            addresses=[f"{platform.node()}:{address}" for address in addresses] if is_local else addresses,
            # Some hosted servers report an ID of zeros.
            ids=re.findall(r"^(?:run_id|master_replid):(?!0+\b)(\w+)", info, re.MULTILINE),
            seen_s=wall(),
            local_uptime_s=int(uptime[1]) if uptime and is_local else 0,
        )

    def size(self) -> int:
        (count,) = self._ask([pack("DBSIZE")])
        return int(count)

    def pages(self) -> Iterator[SourcePage]:
        """Yield all keys of the Redis server, page by page. Some keys may come twice."""
        match = literal_pattern(self.prefix) + b"*"
        cursor = b"0"
        while True:
            ((cursor, keys),) = self._ask([pack("SCAN", cursor, "MATCH", match, "COUNT", str(PAGE))])
            sizes, left_out = self._measure(keys)
            # There is at least one batch, even an empty one, because the first page reports `left_out`.
            for batch in list(batches(sizes, sizes.__getitem__)) or [[]]:
                yield self._read(batch, left_out)
                left_out = []
            if cursor == b"0":
                return

    def missing(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return the keys that no longer exist, or are no strings. A cluster's node knows only of its own slots."""
        kinds = self._ask([pack("TYPE", key) for key in keys], expected=ELSEWHERE)
        return [
            key for key, kind in zip(keys, kinds, strict=True) if type(kind) is not ErrorReply and kind != b"string"
        ]

    def unread(self) -> list[str]:
        """Return warnings about keys that the import misses: those of other databases, and of a cluster's other
        primaries.
        """
        try:
            info = b"".join(self._ask([pack("INFO", "keyspace"), pack("INFO", "cluster")])).decode()
        except Misuse:
            return []  # this user may not run INFO
        places = [
            f"database {number} has {int(count):,} keys; to import them, end the URL with /{number}"
            for number, count in re.findall(r"^db(\d+):keys=(\d+)", info, re.MULTILINE)
            if int(number) != int(self._target.options.get("db", 0))
        ]
        if "cluster_enabled:1" in info:
            places.append("keys on the other primaries of this Redis Cluster. Run the import once for each primary")
        return places

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()

    def _measure(self, keys: Sequence[bytes]) -> tuple[dict[bytes, int], list[tuple[bytes, str]]]:
        """Return the size of each value that is to be read, and the other keys, each with the reason."""
        left_out = [(key, OWN) for key in keys if key.startswith(CHANNELS.encode())]
        keys = [key for key in keys if not key.startswith(CHANNELS.encode())]
        try:
            replies = self._ask([pack("STRLEN", key) for key in keys])
        except Misuse:
            return dict.fromkeys(keys, ASSUMED_BYTES), left_out  # this user may not run STRLEN
        sizes: dict[bytes, int] = {}
        for key, size in zip(keys, replies, strict=True):
            if isinstance(size, ErrorReply):
                sizes[key] = 0  # it is no string, which `_read` reports
            elif len(key) > MOST_KEY_BYTES or size > MOST_VALUE_BYTES:
                left_out.append((key, TOO_LARGE))
            else:
                sizes[key] = size
        return sizes, left_out

    def _read(self, keys: Sequence[bytes], left_out: list[tuple[bytes, str]]) -> SourcePage:
        """Return a page with the values of ``keys``. Those that cannot be copied are added to ``left_out``."""
        replies = self._ask([command for key in keys for command in (pack("PTTL", key), pack("GET", key))])
        page = SourcePage([], left_out)
        now_s = wall()
        others: list[bytes] = []
        for key, ttl_ms, value in zip(keys, replies[::2], replies[1::2], strict=True):
            if isinstance(value, ErrorReply):  # GET fails if the key holds something other than a string.
                others.append(key)
            elif value is None:
                continue  # it has expired since it was listed
            elif len(key) > MOST_KEY_BYTES or len(value) > MOST_VALUE_BYTES:  # it has grown, or was not measured
                page.left_out.append((key, TOO_LARGE))
            else:
                page.items.append(StoredItem(key, value, None if ttl_ms < 0 else restorable(now_s + ttl_ms / 1000)))
        if others:
            kinds = self._ask([pack("TYPE", key) for key in others])
            page.left_out.extend((key, kind.decode()) for key, kind in zip(others, kinds, strict=True))
        return page

    def _ask(self, commands: Sequence[bytes], expected: tuple[str, ...] = ("WRONGTYPE",)) -> list[Any]:
        if not commands:
            return []
        tries = 0
        while True:
            try:
                if self._connection is None or self._connection.closed:
                    self._connection = RedisConnection(self._target, TIMEOUT_S)
                replies = self._connection.exchange(b"".join(commands), len(commands), TIMEOUT_S)
                if isinstance(replies[-1], OutcomeUnknown):
                    raise Unavailable(str(replies[-1]))  # these commands only read, so they can be repeated
                break
            except Unavailable:
                tries += 1
                if tries == TRIES:
                    raise
            time.sleep(PAUSE_S * tries)
        for reply in replies:
            if type(reply) is ErrorReply and not reply.text.startswith(expected):
                raise exception_for(reply.text)
        return replies
