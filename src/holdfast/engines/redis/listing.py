"""Listing the turnstiles and cells on a Redis server by scanning its keys, page by page."""

from collections.abc import Callable, Iterable, Sequence

from ..._transport.operations import as_operation
from ..._transport.redis.protocol import ScriptCall, bulk, pack
from ..._transport.redis.script import Script
from ...contract import Request
from ...model import MARK, PLAIN_LOCK, CellNames, Listed, Page, Turnstile, is_named
from . import plain_locks, scripts
from .deployments import Address
from .keys import RedisKeys, quote, unquote
from .lock_scripts import COUNT_IN_LOCKS
from .one_endpoint import Operation, adapt_keys, all_results
from .replies import check_layout
from .slots import PRIMARIES, NodeCommand

SCANNED = "1000"
"""How many keys the server visits for one page."""

SCANNED_WITH_FILTER = "5000"
"""The same if the server leaves out the marks or other keys. That keeps it busy for a few milliseconds."""

SPARSE = "+"
"""Ends a cursor if its step matched few keys, as beside an application's own. Longer steps then cost less in all."""

CHECKED_AT_ONCE = 100
"""How many queues one script call checks. That keeps the server busy for some tenths of a millisecond."""


class TurnstileListing:
    """The operations that list the turnstiles and cells of one namespace."""

    def __init__(self, keys: RedisKeys) -> None:
        self._keys = keys

    def page(self, prefix: str, start: str, *, skips_marks: bool = False) -> Operation[Page]:
        """Return one page. ``start`` is '' or the ``next`` of the previous page."""
        options = self._scan_options(prefix, skips_marks, is_sparse=start.endswith(SPARSE))
        keys, after = yield from self._scan(start.removesuffix(SPARSE), options)
        quoted = {key[:-3] for key in keys}
        of_plain_locks = {text for text in quoted if plain_locks.is_listed_as(text)}
        named = _named(map(unquote, quoted - of_plain_locks), prefix)
        found = yield from adapt_keys(self._keys, lambda: self._nonempty(named))
        found += yield from _plain_locks_in_use(_named(map(plain_locks.address_in, of_plain_locks), prefix))
        return Page(found, after)

    def cell_names(self, prefixes: Sequence[str], start: str) -> Operation[CellNames]:
        """Return one page of the cells whose names start with one of ``prefixes``."""
        # A pattern has no alternative words, only alternative letters.
        initials = "".join(prefix[0] for prefix in prefixes)
        options = "MATCH", f"{_escaped(self._keys.prefix)}[{initials}]*}}:cell", "COUNT", SCANNED_WITH_FILTER
        keys, after = yield from self._scan(start.removesuffix(SPARSE), options)
        names = (unquote(key.removesuffix("}:cell")) for key in keys)
        return CellNames(tuple(name for name in names if name.startswith(tuple(prefixes))), after)

    def _scan_options(self, prefix: str, skips_marks: bool, *, is_sparse: bool) -> tuple[str, ...]:
        """Return the options of SCAN. It visits every key whatever they are, but need not send the marks' keys."""
        if skips_marks:
            # A pattern cannot exclude a word, only a letter.
            address = f"[^{MARK[0]}]*"
            count = SCANNED_WITH_FILTER
        elif prefix and prefix.isprintable():  # half of a surrogate pair could not be sent
            address = f"*{_escaped(quote(prefix))}*"
            count = SCANNED_WITH_FILTER
        else:
            address = "*"
            count = SCANNED_WITH_FILTER if is_sparse else SCANNED
        return "MATCH", f"{_escaped(self._keys.prefix)}{address}}}:h", "COUNT", count

    def _scan(self, start: str, options: Sequence[str]) -> Operation[tuple[list[str], str]]:
        """Run the next step of a scan of all primaries. Return its keys, and the next ``start``, or '' at the end."""
        if not self._keys.clustered:
            return (yield from self._scan_node(None, start or "0", options))
        primaries: list[Address] = yield from as_operation(Request("list", PRIMARIES))
        where, _, cursor = start.rpartition(" ")
        host, _, port = where.rpartition(":")
        first = host, int(port or 0)
        left = [node for node in primaries if node >= first]
        if not left:
            # The remaining nodes have left the cluster since the previous page.
            return [], ""
        node, *later = left
        keys, cursor = yield from self._scan_node(node, cursor if node == first else "0", options)
        if not cursor:
            return keys, f"{later[0][0]}:{later[0][1]} 0" if later else ""
        return keys, f"{node[0]}:{node[1]} {cursor}"

    def _scan_node(self, node: Address | None, cursor: str, options: Sequence[str]) -> Operation[tuple[list[str], str]]:
        """Run one SCAN step. Return the keys without the namespace's prefix, and the next cursor, or '' at the end."""
        scan = pack("SCAN", cursor, *options)
        body = scan if node is None else NodeCommand(node, scan)
        after, keys = yield from as_operation(Request[tuple[bytes, list[bytes]]]("list", body))
        found = [key.decode()[len(self._keys.prefix) :] for key in keys]
        if after == b"0":
            return found, ""
        is_sparse = len(keys) < int(SCANNED) // 10
        return found, after.decode() + (SPARSE if is_sparse else "")

    def _nonempty(self, addresses: Sequence[str]) -> Operation[tuple[Listed, ...]]:
        counts = yield from self._count(scripts.COUNT_CLAIMS, scripts.QueueKey.COUNT, self._keys.pack, addresses)
        of_lock = scripts.RepliedCapacity.EXCLUSIVE_LOCK
        locks = [address for address, (capacity, *_) in counts.items() if capacity == of_lock]
        counts |= yield from self._count(COUNT_IN_LOCKS, 1, self._keys.pack_lock, locks)
        found: list[Listed] = []
        for address, (capacity, announces, admitted, waiting) in counts.items():
            if capacity:
                kind, _, name = address.partition(":")
                found.append(Listed(Turnstile(kind, name, capacity, bool(announces)), admitted, waiting))
        return tuple(found)

    def _count(
        self, script: Script, keys_each: int, pack_keys: Callable[[str], bytes], addresses: Sequence[str]
    ) -> Operation[dict[str, list[int]]]:
        """Return by address what ``script`` counts: capacity, announcing, holders and waiters."""
        size = 1 if self._keys.by_slot else CHECKED_AT_ONCE
        requests: list[Request[list[list[int]]]] = []
        for start in range(0, len(addresses), size):
            batch = addresses[start : start + size]
            keys = keys_each * len(batch)
            call = ScriptCall(script, 1 + keys, bulk(b"%d" % keys) + b"".join(map(pack_keys, batch)))
            requests.append(Request("list", call, check_layout))
        replies = (yield from all_results(requests)) if requests else ()
        return dict(zip(addresses, (counts for reply in replies for counts in reply), strict=True))


def _named(addresses: Iterable[str], prefix: str) -> list[str]:
    return sorted(address for address in addresses if is_named(address, prefix))


def _plain_locks_in_use(addresses: Sequence[str]) -> Operation[tuple[Listed, ...]]:
    turnstiles = [Turnstile(PLAIN_LOCK, address.partition(":")[2], 1) for address in addresses]
    if not turnstiles:
        return ()
    snapshots = yield from all_results([plain_locks.look(turnstile) for turnstile in turnstiles])
    return tuple(
        Listed(turnstile, len(snapshot.admitted), len(snapshot.waiting))
        for turnstile, snapshot in zip(turnstiles, snapshots, strict=True)
        if snapshot.claims
    )


def _escaped(text: str) -> str:
    """Return the pattern that matches only ``text``."""
    return "".join(f"\\{letter}" if letter in "*?[]^\\" else letter for letter in text)
