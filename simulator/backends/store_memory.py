"""Storage for a node in memory: for tests and the simulator, and a reference for other kinds of storage."""

from collections.abc import Callable, Iterable


class MemoryKeyValues:
    """The `KeyValues` of one node, in memory."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        # Maps a space, and then a key, to (row number, value, expiry time).
        self._spaces: dict[str, dict[bytes, tuple[int, bytes, int]]] = {}
        self._last_number = 0

    def clear(self) -> None:
        """Delete all keys, as a restart does to a server that stores nothing on disk."""
        self._spaces.clear()

    def get(self, space: str, key: bytes) -> bytes | None:
        found = self._spaces.get(space, {}).get(key)
        if found is None:
            return None
        _, value, until_ms = found
        if until_ms and until_ms <= self._now_ms():
            self.drop(space, key)
            return None
        return value

    def size(self, space: str, key: bytes) -> int:
        return len(self.get(space, key) or b"")

    def put(self, space: str, key: bytes, value: bytes, until_ms: int) -> None:
        rows = self._spaces.setdefault(space, {})
        found = rows.get(key)
        if found is None:
            self._last_number += 1
        rows[key] = (self._last_number if found is None else found[0], value, until_ms)

    def until_ms(self, space: str, key: bytes) -> int:
        return self._spaces[space][key][2]

    def drop(self, space: str, key: bytes) -> None:
        rows = self._spaces.get(space, {})
        rows.pop(key, None)
        if not rows:
            self._spaces.pop(space, None)

    def scan(
        self, space: str, cursor: int, limit: int, size: int | None = None
    ) -> tuple[int, Iterable[tuple[bytes, bytes]]]:
        # Row numbers rise with each new key, so the last one can serve as the cursor.
        rest = [(number, key) for key, (number, _, _) in self._spaces.get(space, {}).items() if number > cursor]
        page = rest[:limit]
        found = [(key, value[:size]) for _, key in page if (value := self.get(space, key)) is not None]
        return (page[-1][0] if len(rest) > limit else 0), found

    def count(self, space: str) -> int:
        return len(self._spaces.get(space, ()))

    def spaces(self) -> Iterable[str]:
        return list(self._spaces)
