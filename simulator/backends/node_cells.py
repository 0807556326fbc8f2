"""Simulates how one Redis server of a quorum stores a cell, which is a value that only a lock's holder may write.

This is a Python version of the Lua scripts in `engines.quorum.cell_scripts`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

from holdfast.engines.quorum import cell_scripts as scripts
from holdfast.engines.redis.scripts import Script

DAY_MS = 86_400_000.0


class Cell:
    """A cell (a stored value) on a simulated Redis server.

    ``meta`` has the fields of its Redis hash, and ``until`` is when the cell expires.
    """

    __slots__ = ("entries", "meta", "until")

    def __init__(self) -> None:
        self.meta: dict[str, bytes] = {}
        self.entries: dict[bytes, bytes] = {}
        self.until = math.inf

    @property
    def stamp(self) -> tuple[bytes, bytes, bytes]:
        """Three numbers that identify the write which produced the stored value.

        They are the writer's fencing token, how many times that writer had opened the value for writing, and
        the value's version number.
        """
        return self.meta.get("at", b"0"), self.meta.get("in", b"0"), self.meta.get("version", b"0")

    def has_fence(self, args: Sequence[bytes]) -> bool:
        """Return whether the caller is the registered writer of this stored value.

        The script arguments ``args`` identify the caller. They start with its lock, its fencing token, its lock
        request's id, and how many times it has opened the value for writing. All four must match.
        """
        meta = self.meta
        return (
            meta.get("turnstile") == args[0]
            and meta.get("token") == args[1]
            and meta.get("claim") == args[2]
            and meta.get("opening") == args[3]
        )

    def is_newer(self, args: Sequence[bytes]) -> bool:
        """Return whether the caller is newer than the registered writer of this stored value, and
        so may replace that writer.

        The script arguments ``args`` identify the caller. It is newer if it has a higher fencing token, or if it is the
        same writer opening the value again. Any caller is accepted if there is no writer yet.
        """
        meta = self.meta
        if "token" not in meta:
            return True
        ahead = float(args[1]) - float(meta["token"])
        return ahead > 0 or (ahead == 0 and meta["claim"] == args[2] and float(args[3]) > float(meta["opening"]))

    def fence(self, args: Sequence[bytes]) -> None:
        """Register the caller as the only client that may write this stored value. The script
        arguments ``args`` identify it.
        """
        self.meta.update(turnstile=args[0], token=args[1], claim=args[2], opening=args[3])
        self.until = math.inf

    # -- the scripts

    def raise_(self, args: Sequence[bytes], whole: bool, now: float) -> list[Any]:
        meta, stamp = self.meta, self.stamp
        if "turnstile" in meta and meta["turnstile"] != args[0]:
            return [2, meta["token"], *stamp, b"", 1, meta["turnstile"]]
        stands = "at" in meta or whole
        token, op = meta.get("token"), meta.get("op", b"")
        same = self.has_fence(args)
        accepted = same or self.is_newer(args)
        if accepted and not same:
            self.fence(args)
        value = meta.get("value") if accepted else None
        return [int(accepted), args[1] if accepted else token, *stamp, op, int(stands), value]

    def commit(self, args: Sequence[bytes], whole: bool, now: float) -> int:
        if not self.has_fence(args):
            return 0
        at, within, version = self.stamp
        if at == args[1] and within == args[3]:
            return 1
        if not ("at" in self.meta or whole) or [at, within, version, self.meta.get("op", b"")] != list(args[4:8]):
            return 0
        self.meta.update({"at": args[1], "in": args[3], "version": args[8]})
        for name in ("dropped", "op", "applied"):
            self.meta.pop(name, None)
        return 1

    def dump(self, args: Sequence[bytes], whole: bool, now: float) -> list[Any]:
        meta, value = self.meta, self.meta.get("value")
        fence = [meta.get("turnstile", b""), meta.get("token", b"0"), meta.get("claim", b""), meta.get("opening", b"0")]
        content = [part for pair in self.entries.items() for part in pair]
        return [*self.stamp, meta.get("op", b""), meta.get("applied", b""), int(value is not None), value or b"",
                *fence, content]  # fmt: skip

    def restore(self, args: Sequence[bytes], whole: bool, now: float) -> int:
        meta = self.meta
        if "turnstile" in meta and meta["turnstile"] != args[0]:
            return 0
        if not self.has_fence(args) and not self.is_newer(args):
            return 0
        at, within, version = self.stamp
        if at == args[1] and within == args[3] and float(version) >= float(args[4]):
            return 1
        return self._copy(args, args[1], args[3], 4)

    def write_back(self, args: Sequence[bytes], whole: bool, now: float) -> int:
        meta = self.meta
        if "turnstile" in meta and meta["turnstile"] != args[0]:
            return 0
        at, within, version = self.stamp
        if at == args[4] and within == args[5]:
            ahead = float(version) - float(args[6])
            if ahead > 0 or (ahead == 0 and meta.get("op", b"") == args[9]):
                return 1
            if ahead == 0:
                return 0
        brought = float(args[4]), float(args[5])
        if not ("at" in meta or whole) or (float(at), float(within)) > brought:
            return 0
        if "token" in meta and (float(meta["token"]), float(meta["opening"])) > brought:
            return 0
        return self._copy(args, args[4], args[5], 6)

    def _copy(self, args: Sequence[bytes], at: bytes, within: bytes, first: int) -> int:
        """Overwrite this server's copy of a stored value with a copy from another server.

        The copy is in the script arguments ``args``, starting at index ``first``. ``at`` is the fencing token of the
        client that wrote it. ``within`` is how many times that client had opened the value for writing.
        """
        meta = self.meta
        meta.clear()
        self.entries.clear()
        self.fence(args)
        version, value, has_value, op, applied = args[first : first + 5]
        meta.update({"at": at, "in": within, "version": version})
        if has_value == b"1":
            meta["value"] = value
        if op != b"":
            meta["op"], meta["applied"] = op, applied
        pairs = args[first + 5 : -2]
        self.entries.update(zip(pairs[::2], pairs[1::2], strict=True))
        return 1

    def put(self, args: Sequence[bytes], whole: bool, now: float) -> list[Any]:
        meta = self.meta
        at, within, version = self.stamp
        if not self.has_fence(args):
            missed_it = "dropped" not in meta and meta.get("turnstile", args[0]) == args[0] and self.is_newer(args)
            return [3 if missed_it else 0, meta.get("token", b"0"), version, b""]
        token, opening = meta["token"], meta["opening"]
        if at != token or within != opening:
            return [3, token, version, b""]
        if meta.get("op") == args[5]:
            return [1, token, version, meta["applied"]]
        if version != args[4]:
            return [3, token, version, b""]
        meta["version"] = version = b"%d" % (int(version) + 1)
        if args[6] == b"1":
            meta["value"] = args[7]
        done = b""
        for first in range(8, len(args) - 2, 3):
            verb, key, content = args[first : first + 3]
            if verb == b"delete":
                done += b"%d" % (self.entries.pop(key, None) is not None)
            elif verb == b"create" and key in self.entries:
                done += b"0"
            else:
                self.entries[key] = content
                done += b"1"
        meta["op"], meta["applied"] = args[5], done
        return [1, token, version, done]

    def read(self, args: Sequence[bytes], whole: bool, now: float) -> list[Any]:
        meta, stamp = self.meta, self.stamp
        stands, op = int("at" in meta or whole), meta.get("op", b"")
        keys = self.entries if args[1] == b"all" else [key for key in args[2:-2] if key in self.entries]
        pairs = [part for key in keys for part in (key, self.entries[key])]
        return [stands, *stamp, op, int("dropped" in meta), meta.get("token", b"0"), meta.get("claim", b""),
                meta.get("value") if args[0] == b"1" else None, pairs]  # fmt: skip

    def drop(self, args: Sequence[bytes], whole: bool, now: float) -> int:
        meta = self.meta
        if "at" not in meta and "token" not in meta:
            return 0
        at, within, version = self.stamp
        dropped = "dropped" in meta
        meta.clear()
        self.entries.clear()
        meta.update({"dropped": b"1", "at": at, "in": within, "version": b"%d" % (int(version) + 1)})
        self.until = now + DAY_MS
        return 0 if dropped else 1


CELL_SCRIPTS: dict[Script, Callable[[Cell, Sequence[bytes], bool, float], Any]] = {
    scripts.RAISE: Cell.raise_,
    scripts.COMMIT: Cell.commit,
    scripts.DUMP: Cell.dump,
    scripts.RESTORE: Cell.restore,
    scripts.WRITE_BACK: Cell.write_back,
    scripts.PUT: Cell.put,
    scripts.READ: Cell.read,
    scripts.DROP: Cell.drop,
}
