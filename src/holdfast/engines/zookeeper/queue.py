"""Parses the queue of a lock in ZooKeeper from the names of the children of the lock's znode. This module does no I/O.

The names alone decide who holds the lock. There are three kinds:

    1c!CAPACITY!WEIGHT!A!ID!SEQUENCE   an ephemeral request for WEIGHT of the lock's CAPACITY permits
    1x!EXISTED!ID                      a tombstone, which marks a request as released
    1w!LAST                            a hint to the current holders that another client wants the lock

The parts of the names are:

    1          the format version
    A          'a' if the queue announces its changes to subscribers, else '-'
    ID         the request's id, percent-encoded so that it contains no '!' or '/'
    SEQUENCE   the number that ZooKeeper appends to a sequential znode; it gives the order of arrival
    EXISTED    1 if the request was in the queue when it was released, else 0
    LAST       the SEQUENCE of the newest holder when the hint was created

A client leaves a hint when it finds the lock taken and does not wait. The hint applies to all holders up to LAST.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote
from urllib.parse import unquote as unquote

from ...contract import LAYOUT
from ...core import turnstile as rule
from ...errors import other_layout
from ...model import Claim, Turnstile

_CLAIM, _TOMBSTONE, _WANTED = f"{LAYOUT}c!", f"{LAYOUT}x!", f"{LAYOUT}w!"
_HALF, _FULL = 1 << 31, 1 << 32


@lru_cache(maxsize=1 << 14)
def node_name(text: str) -> str:
    """Escape a text so that it can be the name of a ZooKeeper node."""
    name = quote(text, safe=":@+,=~")
    return name if name.strip(".") else name.replace(".", "%2E")


class QueuedClaim(NamedTuple):
    """One client's entry in the queue of a lock."""

    name: str
    sequence: int
    id: str
    weight: int
    capacity: int
    announces: bool


def claim_prefix(turnstile: Turnstile, claim: Claim) -> str:
    """Return the name of the ZooKeeper node that represents a request in a lock's queue, without the sequence
    number that the server appends.
    """
    announces = "a" if turnstile.announces else "-"
    return f"{_CLAIM}{turnstile.capacity}!{claim.weight}!{announces}!{node_name(claim.id)}!"


def tombstone_name(claim_id: str, existed: bool) -> str:
    """Return the name of the ZooKeeper node that records that the lock request ``claim_id`` was released or withdrawn.

    ``existed`` says whether the request was in the lock's queue at the time.
    """
    return f"{_TOMBSTONE}{int(existed)}!{node_name(claim_id)}"


def wanted_name(last: QueuedClaim) -> str:
    """Return the name for a znode that tells a lock's current holders that another client wants the lock.

    ``last`` is the newest holder. The name includes its sequence number, so later holders can tell that
    the message is not for them.
    """
    return f"{_WANTED}{last.sequence}"


class ClaimQueue:
    """The queue of a lock at one moment, with an entry for each client in order of arrival."""

    # Long queues are read often, so the numeric fields of an entry are parsed only when they are needed.
    __slots__ = ("_admitted", "_fields", "_marked", "_tombstones", "names", "orphans")

    def __init__(self, children: Iterable[str] = ()) -> None:
        found: list[tuple[int, str, list[str]]] = []
        self._tombstones: dict[str, bool] = {}
        marks: list[tuple[int, str]] = []
        for child in children:
            kind = child[:3]
            fields = child.split("!")
            if kind == _CLAIM:
                found.append((int(fields[5]), child, fields))
            elif kind == _TOMBSTONE:
                self._tombstones[fields[2]] = fields[1] == "1"
            elif kind == _WANTED:
                marks.append((int(fields[1]), child))
            else:
                raise other_layout(f"the ZooKeeper node {child!r}", child.partition("!")[0][:-1], LAYOUT)
        found.sort()
        if found and found[-1][0] - found[0][0] >= _HALF:
            # ZooKeeper's sequence numbers have wrapped around, so sort the entries by their circular
            # distance from one of them.
            found.sort(key=lambda one: _distance(found[0][0], one[0]))
        self._admitted: int | None = None
        self._fields: list[list[str]] = []
        # Maps the znode name of each lock request to its position in the queue.
        self.names: dict[str, int] = {}
        # The names of obsolete znodes that can be deleted, such as duplicates of a lock request.
        self.orphans: list[str] = []
        ids: set[str] = set()
        for _, name, fields in found:
            # A delayed request can recreate a queue entry that already exists or was already released. Recognize such a
            # duplicate by its id (`fields[4]`), and skip it.
            if fields[4] in ids or fields[4] in self._tombstones:
                self.orphans.append(name)
                continue
            ids.add(fields[4])
            self.names[name] = len(self._fields)
            self._fields.append(fields)
        self._marked: int | None = None
        for mark, name in marks:
            if not self._fields or _distance(mark, int(self._fields[0][5])) > 0:
                self.orphans.append(name)
            elif self._marked is None or _distance(self._marked, mark) > 0:
                self._marked = mark

    def __len__(self) -> int:
        return len(self._fields)

    def claim(self, position: int) -> QueuedClaim:
        """Return the lock request at ``position`` in the lock's queue, counting from 0."""
        _, capacity, weight, announces, id, sequence = self._fields[position]
        name = "!".join(self._fields[position])
        return QueuedClaim(name, int(sequence), unquote(id), int(weight), int(capacity), announces == "a")

    @property
    def claims(self) -> list[QueuedClaim]:
        return [self.claim(position) for position in range(len(self))]

    def capacity_of(self, turnstile: Turnstile) -> int:
        """Return how many permits a lock has: 1 for an exclusive lock, more for a semaphore."""
        return int(self._fields[-1 if turnstile.resizable else 0][1]) if self._fields else 0

    def find(self, claim_id: str) -> QueuedClaim | None:
        """Return the queue entry with this id, or None."""
        id = node_name(claim_id)
        return next((self.claim(position) for position, fields in enumerate(self._fields) if fields[4] == id), None)

    def tombstone(self, claim_id: str) -> bool | None:
        return self._tombstones.get(node_name(claim_id)) if self._tombstones else None

    @property
    def admitted(self) -> int:
        """The number of clients that currently hold the lock. They are always the first entries of its queue."""
        if self._admitted is None:
            self._admitted = rule.admitted((int(fields[2]), int(fields[1])) for fields in self._fields)
        return self._admitted

    def fits(self, weight: int, capacity: int) -> bool:
        """Return whether a new request for ``weight`` permits would be granted at once: nobody is waiting, and the
        permits in use plus ``weight`` do not exceed ``capacity``.
        """
        return self.admitted == len(self) and sum(int(fields[2]) for fields in self._fields) + weight <= capacity

    def is_admitted(self, name: str) -> bool:
        return self.names[name] < self.admitted

    def is_wanted(self, name: str) -> bool:
        """Return whether another client wants the lock that a holder currently has. ``name`` is the name of that
        holder's znode in the lock's queue.
        """
        return self.admitted < len(self) or self.is_marked(self.claim(self.names[name]))

    def is_marked(self, claim: QueuedClaim) -> bool:
        """Return whether another client made a failed non-blocking attempt to get the lock.
        ``claim`` is the current holder.

        Such an attempt leaves a marker znode, to tell the holder that the lock is wanted.
        """
        return self._marked is not None and _distance(claim.sequence, self._marked) >= 0

    def blockers(self, name: str) -> list[str]:
        """Return the names of the queue entries ahead of the entry ``name`` that keep it from getting the lock."""
        # The entry `name` cannot get the lock until at least one of the returned entries has left the queue.
        position = self.names[name]
        weights = (int(self._fields[other][2]) for other in range(position - 1, -1, -1))
        steps = rule.blockers(weights, int(self._fields[position][2]), int(self._fields[position][1]))
        if not steps and self.admitted < position:
            # Clients can disagree on a semaphore's size while it is being resized. An earlier client may then still be
            # waiting although we see free permits. We must wait behind that client, not overtake it.
            first = "!".join(self._fields[self.admitted])
            return [first, *self.blockers(first)]
        return ["!".join(self._fields[position - 1 - step]) for step in steps]

    def predecessor(self, name: str) -> str:
        """Return the name of the entry just ahead of ``name`` in a semaphore's queue, if its release is sure to free
        enough permits for ``name``.

        Otherwise, or if ``name`` is first, return ''.
        """
        position = self.names[name]
        if not position:
            return ""
        own, ahead = self._fields[position], self._fields[position - 1]
        return "!".join(ahead) if int(own[2]) <= int(ahead[2]) and int(own[1]) >= int(ahead[1]) else ""


def _distance(first: int, second: int) -> int:
    """Return the difference between two sequence numbers of ZooKeeper, which overflow at 32 bits."""
    return (second - first + _HALF) % _FULL - _HALF
