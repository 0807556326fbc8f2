"""A node of a quorum, simulated in Python. It executes the script calls that the real engine builds.

Each method does the same as one script of `engines.quorum.scripts`, with dictionaries in place of Redis keys.
`tests/sim/test_node.py` compares the answers with those of the real scripts. Times are in milliseconds, as in the
scripts.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

from holdfast.engines.quorum import scripts
from holdfast.engines.redis.protocol import ScriptCall
from holdfast.engines.redis.scripts import Script

from .node_cells import CELL_SCRIPTS, Cell

TURN_MS = 50.0
"""How long a released lock stays reserved for the next waiting client, in milliseconds."""
LAYOUT = scripts.LAYOUT_LINE.split("'")[1].encode()
"""The version of the data format that holdfast uses on a Redis server."""

ScriptFunction = Callable[["Node", Sequence[bytes], Sequence[bytes]], Any]


class HolderRecord:
    """The stored entry of the client that holds a lock."""

    __slots__ = ("attempt", "channel", "ends", "id", "number", "owner", "payload", "since", "ttl", "wanted")

    def __init__(self, id: bytes, attempt: float, number: float, ttl: float, since: float, ends: float, channel: bytes,
                 owner: bytes, payload: bytes, wanted: int) -> None:  # fmt: skip
        self.id, self.attempt, self.number, self.ttl, self.since, self.ends = id, attempt, number, ttl, since, ends
        self.channel, self.owner, self.payload, self.wanted = channel, owner, payload, wanted


class WaiterRecord:
    """What a simulated Redis server stores about a client that waits for a lock.

    The client's position in the queue is stored separately, in `StoredTurnstile.queue`.
    """

    __slots__ = ("channel", "ends", "owner", "payload", "since")

    def __init__(self, since: float, ends: float, channel: bytes, owner: bytes, payload: bytes) -> None:
        self.since, self.ends, self.channel, self.owner, self.payload = since, ends, channel, owner, payload


class StoredTurnstile:
    """What a simulated Redis server stores for one lock.

    ``held`` is the holder, ``queue`` gives the order of the waiting clients, and ``waiting`` has each waiter's details.
    Each of these stands for one Redis key, and expires at the time in its ``*_until`` attribute.
    """

    __slots__ = ("held", "held_until", "next", "queue", "queue_until", "waiting", "waiting_until")

    def __init__(self) -> None:
        self.held: HolderRecord | None = None
        self.held_until = 0.0
        self.queue: dict[bytes, float] = {}
        self.queue_until = 0.0
        self.waiting: dict[bytes, WaiterRecord] = {}
        self.waiting_until = 0.0
        # The id of the waiting client for which the lock is reserved, and the time at which the reservation ends.
        self.next: tuple[bytes, float] | None = None


class Claim:
    """A client's request to acquire a lock, parsed from the arguments of a Redis Lua script."""

    __slots__ = ("attempt", "channel", "id", "owner", "payload", "shard", "ttl", "waits")

    def __init__(self, args: Sequence[bytes]) -> None:
        self.id, self.attempt, self.waits, self.ttl = args[0], float(args[1]), args[2] == b"1", float(args[3])
        self.channel, self.owner, self.payload, self.shard = args[4], args[5], args[6], args[7]


class Node:
    """A simulated Redis server that executes the script calls of a quorum.

    ``now`` returns the server's time in seconds since 1970. ``publish`` sends a text to a channel.
    """

    def __init__(self, now: Callable[[], float], run: bytes, publish: Callable[[bytes, bytes], None]) -> None:
        self._now = now
        self._publish = publish
        self.run = run
        self.now, self.seconds, self.floor = 0.0, 0, 0.0
        self.signals: list[tuple[bytes, bytes]] = []
        self.forget()

    def forget(self) -> None:
        """Delete all data, as when the server loses its disk."""
        self.meta: dict[str, bytes] = {}
        self.numbers: dict[bytes, float] = {}
        self.turnstiles: dict[bytes, StoredTurnstile] = {}
        self.tombstones: dict[bytes, tuple[int, float]] = {}
        self.cells: dict[bytes, Cell] = {}

    def do(self, script: Script, keys: Sequence[bytes], args: Sequence[bytes]) -> Any:
        """Execute the Python equivalent of the Redis Lua script ``script``, and return its reply.

        ``args[-2]`` says whether the server syncs its writes to disk. ``args[-1]`` is the run id that the server had
        when the client connected. That id changes with each restart of the server.
        """
        self.seconds, microseconds = divmod(round(self._now() * 1e6), 1_000_000)
        self.now = self.seconds * 1000 + microseconds / 1000
        if script is scripts.STATE or script is scripts.ADMIT:
            return SCRIPTS[script](self, keys, args)
        meta = self.meta
        if meta.get("run") != args[-1]:
            return b"Q"
        self.floor = float(meta["floor"])
        if script in CELL_SCRIPTS:
            return self._do_to_cell(script, keys, args)
        self.signals = []
        reply = SCRIPTS[script](self, keys, args)
        for channel, text in self.signals:
            if channel:
                self._publish(channel, text)
        return reply

    def _do_to_cell(self, script: Script, keys: Sequence[bytes], args: Sequence[bytes]) -> Any:
        """Execute a simulated script that reads or changes a cell (a stored value)."""
        if args[-2] != b"1":
            return b"U"
        cell = self.cells.get(keys[2])
        if cell is None or cell.until <= self.now:
            cell = self.cells[keys[2]] = Cell()
        return CELL_SCRIPTS[script](cell, args, self.meta.get("whole") == b"1", self.now)

    # -- common parts of the scripts

    def turnstile(self, key: bytes) -> StoredTurnstile:
        """Return the stored state of the lock ``key``, creating it if needed. Expired data about
        waiting clients is cleared first.
        """
        turnstile = self.turnstiles.get(key)
        if turnstile is None:
            turnstile = self.turnstiles[key] = StoredTurnstile()
            return turnstile
        now = self.now
        if turnstile.queue and turnstile.queue_until <= now:
            turnstile.queue.clear()
        if (turnstile.waiting or turnstile.next) and turnstile.waiting_until <= now:
            turnstile.waiting.clear()
            turnstile.next = None
        return turnstile

    def _store(self, turnstile: StoredTurnstile, held: HolderRecord) -> None:
        """Store ``held`` as the holder of the lock ``turnstile``. The stored entry expires
        when the holder's lease ends.
        """
        turnstile.held, turnstile.held_until = held, self.now + max(1, math.ceil(held.ends - self.now))

    def _holder(self, turnstile: StoredTurnstile) -> HolderRecord | None:
        """Return the holder of a lock if its lease has not ended."""
        held = turnstile.held
        if held is None or turnstile.held_until <= self.now or held.ends <= self.now:
            return None
        if held.ends > self.now + held.ttl:  # the node's clock was set back
            held.ends = self.now + held.ttl
            self._store(turnstile, held)
        return held

    def _number_of(self, shard: bytes) -> float:
        """Return the current value of the fencing token counter named ``shard``. The next token will be one higher."""
        return max(self.numbers.get(shard, self.seconds * 1e6), self.floor)

    def _tell_wanted(self, turnstile: StoredTurnstile, held: HolderRecord) -> None:
        """Notify the holder that another client wants the lock, unless that was done before."""
        if held.wanted != 1:
            held.wanted = 1
            self._store(turnstile, held)
            self.signals.append((held.channel, b"w" + held.id))

    @staticmethod
    def _forget(turnstile: StoredTurnstile, id: bytes) -> None:
        """Remove a client from the queue of a lock."""
        turnstile.queue.pop(id, None)
        turnstile.waiting.pop(id, None)

    def _enqueue(
        self, turnstile: StoredTurnstile, id: bytes, ttl: float, channel: bytes, owner: bytes, payload: bytes
    ) -> None:
        """Add a client to the queue of a lock, or renew its entry."""
        now, found = self.now, turnstile.waiting.get(id)
        had_queue, had_waiting = bool(turnstile.queue), bool(turnstile.waiting or turnstile.next)
        if found is None:
            turnstile.queue[id] = now
        turnstile.waiting[id] = WaiterRecord(found.since if found else now, now + ttl, channel, owner, payload)
        left_s = turnstile.queue_until - now if had_queue else 0.0
        if turnstile.queue:
            turnstile.queue_until = now + math.ceil(max(left_s, ttl + 1000))
        left_s = turnstile.waiting_until - now if had_waiting else 0.0
        turnstile.waiting_until = now + math.ceil(max(left_s, ttl + 1000))

    @staticmethod
    def _order(turnstile: StoredTurnstile) -> list[bytes]:
        """Return the ids of the waiting clients, in the order in which they joined the queue."""
        return sorted(turnstile.queue, key=lambda id: (turnstile.queue[id], id))

    def _wake_next(self, turnstile: StoredTurnstile, keeps: bool) -> None:
        """Notify the first waiting client that the lock ``turnstile`` is free. Expired waiters ahead of it are removed.

        If ``keeps`` is true, the lock is also reserved briefly for the notified client.
        """
        for id in self._order(turnstile):
            one = turnstile.waiting.get(id)
            if one is not None and one.ends > self.now:
                self.signals.append((one.channel, b"a" + id))
                if keeps:
                    turnstile.next = id, self.now + TURN_MS
                return
            self._forget(turnstile, id)

    def _is_kept(self, turnstile: StoredTurnstile, id: bytes) -> bool:
        """Return whether the free lock ``turnstile`` is reserved for a waiting client other than ``id``.

        If not, any reservation is cleared as a side effect. Another client that has let its reservation expire is
        moved to the back of the queue.
        """
        if turnstile.next is None:
            return False
        one, until = turnstile.next
        if one != id and until > self.now:
            return True
        turnstile.next = None
        if one != id and one in turnstile.queue:
            turnstile.queue[one] = self.now
        return False

    def _waiting(self, held: HolderRecord | None, turnstile: StoredTurnstile, id: bytes) -> bytes:
        """Build the reply that tells the client ``id`` to wait for a lock.

        The reply contains the expected wait in milliseconds, and the client's position in the queue.
        """
        at = self._order(turnstile).index(id) if id in turnstile.queue else 0
        return b"W %d %d" % (max(1, math.ceil(held.ends - self.now)) if held else 2 * TURN_MS, at)

    def _tombstone(self, key: bytes) -> int | None:
        """Look up the marker that a released or cancelled lock request has left under ``key``.

        Return 1 if the request was holding or waiting at that time, and 0 if not. Return None if there is
        no marker or it has expired.
        """
        tombstone = self.tombstones.get(key)
        return tombstone[0] if tombstone is not None and tombstone[1] > self.now else None

    # -- the scripts

    def take(self, keys: Sequence[bytes], args: Sequence[bytes]) -> bytes:
        claim, turnstile = Claim(args), self.turnstile(keys[2])
        held = self._holder(turnstile)
        if self._tombstone(keys[5]) is not None:
            return b"B"
        if held is not None and held.id == claim.id:
            held.attempt, held.ends = max(held.attempt, claim.attempt), self.now + claim.ttl
            self._store(turnstile, held)
            return b"H %.0f %d" % (held.number, held.wanted == 1 or bool(turnstile.queue))
        if held is not None or self._is_kept(turnstile, claim.id):
            if held is not None:
                self._tell_wanted(turnstile, held)
            if claim.waits:
                self._enqueue(turnstile, claim.id, claim.ttl, claim.channel, claim.owner, claim.payload)
            return self._waiting(held, turnstile, claim.id)
        number = self._number_of(claim.shard) + 1
        self.numbers[claim.shard] = number
        self._forget(turnstile, claim.id)
        wanted = int(bool(turnstile.queue))
        now = self.now
        held = HolderRecord(claim.id, claim.attempt, number, claim.ttl, now, now + claim.ttl, claim.channel,
                            claim.owner, claim.payload, wanted)  # fmt: skip
        self._store(turnstile, held)
        return b"G %.0f %d" % (number, wanted)

    def mark(self, keys: Sequence[bytes], args: Sequence[bytes]) -> int:
        claim, turnstile = Claim(args), self.turnstile(keys[2])
        held = self._holder(turnstile)
        if held is None or held.id != claim.id or held.attempt != claim.attempt:
            return 0
        held.number = float(args[8])
        self.numbers[claim.shard] = max(self._number_of(claim.shard), held.number)
        self._store(turnstile, held)
        return 1

    def undo(self, keys: Sequence[bytes], args: Sequence[bytes]) -> int:
        claim, turnstile = Claim(args), self.turnstile(keys[2])
        held = self._holder(turnstile)
        if held is None or held.id != claim.id or held.attempt != claim.attempt:
            return 0
        turnstile.held = None
        self._wake_next(turnstile, False)
        if claim.waits and self._tombstone(keys[5]) is None:
            self._enqueue(turnstile, claim.id, claim.ttl, claim.channel, claim.owner, claim.payload)
        return 1

    def leave(self, keys: Sequence[bytes], args: Sequence[bytes]) -> int:
        turnstile, id = self.turnstile(keys[2]), args[0]
        if (tombstone := self._tombstone(keys[5])) is not None:
            return tombstone
        held = self._holder(turnstile)
        ours = held is not None and held.id == id
        there = int(ours or id in turnstile.waiting)
        self._forget(turnstile, id)
        if ours:
            turnstile.held = None
            self._wake_next(turnstile, True)
        if args[1] == b"1" or not there:
            self.tombstones[keys[5]] = there, self.now + float(args[2])
        return there

    def renew(self, keys: Sequence[bytes], args: Sequence[bytes]) -> bytes:
        replies: list[bytes] = []
        for at in range((len(args) - 2) // 3):
            id, ttl, channel = args[3 * at], float(args[3 * at + 1]), args[3 * at + 2]
            turnstile = self.turnstile(keys[2 + 3 * at])
            held = self._holder(turnstile)
            if held is not None and held.id == id:
                held.ttl, held.ends, held.channel = ttl, self.now + ttl, channel
                self._store(turnstile, held)
                replies.append(b"H %.0f %d" % (held.number, held.wanted == 1 or bool(turnstile.queue)))
            elif (one := turnstile.waiting.get(id)) is not None and one.ends > self.now:
                self._enqueue(turnstile, id, ttl, channel, one.owner, one.payload)
                replies.append(self._waiting(held, turnstile, id))
            else:
                replies.append(b"- 0 0" if held is not None else b"- 1 0")
        return b" ".join(replies)

    def regrant(self, keys: Sequence[bytes], args: Sequence[bytes]) -> int:
        claim, turnstile = Claim(args), self.turnstile(keys[2])
        held = self._holder(turnstile)
        if self._tombstone(keys[5]) is not None:
            return 0
        ours = held is not None and held.id == claim.id
        token, last = float(args[8]), self.numbers.get(claim.shard, 0.0)
        if args[9] == b"1":
            last = max(last, self.floor)
        if (held is not None and (not ours or held.number > token)) or (held is None and last > token):
            return 0
        if held is not None:
            held.number = token
        else:
            now = self.now
            held = HolderRecord(claim.id, claim.attempt, token, claim.ttl, now, now + claim.ttl, claim.channel,
                                claim.owner, claim.payload, 0)  # fmt: skip
            self._forget(turnstile, claim.id)
        self.numbers[claim.shard] = max(last, token)
        self._store(turnstile, held)
        return 1

    def look(self, keys: Sequence[bytes], args: Sequence[bytes]) -> list[Any]:
        turnstile = self.turnstile(keys[2])
        held, now = self._holder(turnstile), self.now
        reply: list[Any] = []
        if held is not None:
            reply.append([held.id, b"%.0f" % held.number, 1, held.owner, held.payload, b"%.3f" % (now - held.since),
                          b"%.3f" % (held.ends - now)])  # fmt: skip
        for id in self._order(turnstile):
            one = turnstile.waiting.get(id)
            if one is not None and one.ends > now and not (held is not None and held.id == id):
                reply.append([id, b"0", 0, one.owner, one.payload, b"%.3f" % (now - one.since),
                              b"%.3f" % (one.ends - now)])  # fmt: skip
        return reply

    def announce(self, keys: Sequence[bytes], args: Sequence[bytes]) -> int:
        if float(args[0]) > float(self.meta.get("longest", b"0")):
            self.meta["longest"] = args[0]
        return 1

    def state(self, keys: Sequence[bytes], args: Sequence[bytes]) -> list[Any]:
        meta, process = self.meta, args[1]
        if "run" in meta and meta["run"] != process and args[0] == b"1":  # the server has restarted without losing data
            meta["run"] = process
        highest = max([float(meta.get("floor", b"0")), *self.numbers.values()])
        counts = meta.get("run") == process
        if not counts and meta.get("noticed") != process:
            meta["since"], meta["noticed"] = b"%.3f" % self.now, process
        since = meta.get("since", b"")
        ago = 0.0 if counts else self.now - float(since)
        return [int(counts), b"%.0f" % highest, meta.get("longest", b"0"), since, b"%.3f" % ago]

    def admit(self, keys: Sequence[bytes], args: Sequence[bytes]) -> int:
        meta, process = self.meta, args[-1]
        if meta.get("run") == process:
            return 1
        if meta.get("noticed") != process or meta.get("since") != args[0]:
            return 0
        floor = max(float(meta.get("floor", b"0")), float(args[1]))
        longest = max(float(meta.get("longest", b"0")), float(args[2]))
        meta.update(v=LAYOUT, run=process, floor=b"%.0f" % floor, longest=b"%.14g" % longest, whole=args[3])
        del meta["since"], meta["noticed"]
        return 1


SCRIPTS: dict[Script, ScriptFunction] = {
    scripts.TAKE: Node.take,
    scripts.MARK: Node.mark,
    scripts.UNDO: Node.undo,
    scripts.LEAVE: Node.leave,
    scripts.RENEW: Node.renew,
    scripts.REGRANT: Node.regrant,
    scripts.LOOK: Node.look,
    scripts.ANNOUNCE: Node.announce,
    scripts.STATE: Node.state,
    scripts.ADMIT: Node.admit,
}
"""Maps each Redis Lua script to the method that simulates it.

The SCAN script is not simulated, since it only serves to list locks for users.
"""


def arguments(body: ScriptCall) -> tuple[list[bytes], list[bytes]]:
    """Decode a Lua script call from the Redis wire format, and return its KEYS and ARGV lists."""
    items = body.rest.split(b"\r\n")[1::2]
    if len(items) != body.count:  # an argument contains a line end
        items = _measured(body.rest)
    count = int(items[0])
    return items[1 : 1 + count], items[1 + count :]


def _measured(rest: bytes) -> list[bytes]:
    """Split ``rest``, a series of length-prefixed strings in the Redis wire format, into those strings."""
    items: list[bytes] = []
    at = 0
    while at < len(rest):
        end = rest.index(b"\r\n", at)
        size = int(rest[at + 1 : end])
        items.append(rest[end + 2 : end + 2 + size])
        at = end + 4 + size
    return items
