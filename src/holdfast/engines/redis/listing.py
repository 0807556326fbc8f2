"""Listing the turnstiles on a Redis server by scanning its keys, page by page."""

from __future__ import annotations

import itertools
from collections.abc import Generator, Sequence
from typing import Any, TypeVar

from ..._transport.redis.protocol import ScriptCall, bulk, pack
from ...contract import Request
from ...model import Listed, Page, Turnstile, is_named
from . import scripts
from .deployments import Address
from .keys import RedisKeys, unquote
from .lock_scripts import COUNT_IN_LOCKS
from .one_endpoint import adapt_keys
from .replies import check_layout, same
from .slots import PRIMARIES, NodeCommand

SCANNED = "1000"
"""How many keys the server visits for one page."""

CHECKED_AT_ONCE = 100
"""How many queues one script call checks. That keeps the server busy for some tenths of a millisecond."""

T = TypeVar("T")
Operation = Generator[Sequence[Request[Any]], Sequence[Any], T]


class TurnstileListing:
    """The operations that list the turnstiles of one namespace."""

    def __init__(self, keys: RedisKeys) -> None:
        self._keys = keys
        escaped = "".join(f"\\{letter}" if letter in "*?[]^\\" else letter for letter in keys.prefix)
        self._pattern = escaped + "*}:h"

    def all(self, prefix: str) -> Operation[list[Turnstile]]:
        """List the turnstiles whose address starts with ``prefix``, sorted by address."""
        found: dict[str, Turnstile] = {}
        page = yield from self.page(prefix, "")
        while True:
            found |= {one.turnstile.address: one.turnstile for one in page.found}
            if not page.next:
                return [found[address] for address in sorted(found) if address.startswith(prefix)]
            page = yield from self.page(prefix, page.next)

    def page(self, prefix: str, start: str) -> Operation[Page]:
        """Return one page. ``start`` is '' or the ``next`` of the previous page."""
        if not self._keys.clustered:
            cursor, found = yield from self._scan(None, start or "0", prefix)
            return Page(found, cursor)
        (primaries,) = _without_errors((yield [Request("list", PRIMARIES, same)]))
        where, _, cursor = start.rpartition(" ")
        host, _, port = where.rpartition(":")
        first = host, int(port or 0)
        left = [node for node in primaries if node >= first]
        if not left:
            # The remaining nodes have left the cluster since the previous page.
            return Page(())
        node, *later = left
        cursor, found = yield from self._scan(node, cursor if node == first else "0", prefix)
        if not cursor:
            return Page(found, f"{later[0][0]}:{later[0][1]} 0" if later else "")
        return Page(found, f"{node[0]}:{node[1]} {cursor}")

    def _scan(self, node: Address | None, cursor: str, prefix: str) -> Operation[tuple[str, tuple[Listed, ...]]]:
        """Run one SCAN step. Return the next cursor (empty at the end) and the turnstiles found."""
        scan = pack("SCAN", cursor, "MATCH", self._pattern, "COUNT", SCANNED)
        body = scan if node is None else NodeCommand(node, scan)
        ((after, keys),) = _without_errors((yield [Request("list", body, same)]))
        addresses = {unquote(key.decode()[len(self._keys.prefix) : -3]) for key in keys}
        found = yield from self._count_nonempty(sorted(address for address in addresses if is_named(address, prefix)))
        return "" if after == b"0" else after.decode(), found

    def _count_nonempty(self, addresses: Sequence[str]) -> Operation[tuple[Listed, ...]]:
        if not addresses:
            return ()
        return (yield from adapt_keys(self._keys, lambda: self._count_all(addresses)))

    def _count_all(self, addresses: Sequence[str]) -> Operation[tuple[Listed, ...]]:
        size = 1 if self._keys.by_slot else CHECKED_AT_ONCE
        batches = [addresses[start : start + size] for start in range(0, len(addresses), size)]
        requests = [Request("list", self._count_claims(batch), check_layout) for batch in batches]
        counts: list[list[int]] = list(itertools.chain.from_iterable(_without_errors((yield requests))))
        # A negative capacity marks an exclusive lock, whose layout needs another script.
        locks = [i for i, (capacity, *_) in enumerate(counts) if capacity < 0]
        if locks:
            parts = [[addresses[i] for i in locks[start : start + size]] for start in range(0, len(locks), size)]
            requests = [Request("list", self._count_in_locks(part), check_layout) for part in parts]
            replies = itertools.chain.from_iterable(_without_errors((yield requests)))
            for i, reply in zip(locks, replies, strict=True):
                counts[i] = reply
        found: list[Listed] = []
        for address, (capacity, announces, admitted, waiting) in zip(addresses, counts, strict=True):
            if capacity:
                kind, _, name = address.partition(":")
                found.append(Listed(Turnstile(kind, name, capacity, bool(announces)), admitted, waiting))
        return tuple(found)

    def _count_claims(self, addresses: Sequence[str]) -> ScriptCall:
        packed = bulk(b"%d" % (5 * len(addresses))) + b"".join(map(self._keys.pack, addresses))
        return ScriptCall(scripts.COUNT_CLAIMS, 1 + 5 * len(addresses), packed)

    def _count_in_locks(self, addresses: Sequence[str]) -> ScriptCall:
        packed = bulk(b"%d" % len(addresses)) + b"".join(map(self._keys.pack_lock, addresses))
        return ScriptCall(COUNT_IN_LOCKS, 1 + len(addresses), packed)


def _without_errors(replies: Sequence[Any]) -> Sequence[Any]:
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    return replies
