"""Noticing that a majority of a quorum's nodes may have lost claims, and sharing that with other clients. No I/O.

One node that has lost its data sits out, because the others know the longest TTL. If a majority has lost it, none may
know, and a node that was restored from a backup looks like one that was only restarted. So clients have to notice that.

With its requests, a client *stamps* each node once a second: it raises a count that the node keeps for its present
process. A node that syncs each write, and after a restart still has the client's last count, has kept its data.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from ..._transport.redis.nodes.group import ServerIdentity
from ...continuity import Continuity
from .rounds import majority

STAMP_EVERY_S = 1.0

ENDED_KEPT_S = 60.0
"""For how long an operator's end of the pause also counts for a loss that an idle client notices only then."""

FRESH_S = 2.0
"""A reply to a stamp may lie unread while its client is idle. After this time, it no longer dates a loss."""

WHY = "most nodes of the quorum were restarted or replaced, and may have lost data"


class Stamped(NamedTuple):
    """A node's reply to `scripts.STAMP`. An age is infinite if there was no such event."""

    run_id: bytes
    number: int
    sent: float
    """When the request was sent, by the client's clock."""
    loss_name: bytes
    loss_age_s: float
    end_age_s: float

    @classmethod
    def of(cls, reply: object) -> Stamped | None:
        """Parse a reply. Return None for that of another script, or an error."""
        if type(reply) is not bytes or not reply.startswith(b"S "):
            return None
        _, run_id, number, sent, loss_name, loss_age_s, end_age_s = reply.split(b" ")
        return cls(run_id, int(number), float(sent), loss_name, float(loss_age_s), float(end_age_s))


class Unposted(NamedTuple):
    """A loss that this client has noticed itself. A loss that another has posted after ``since`` is the same."""

    at: float
    since: float


class _Process:
    """What a client remembers of the last process that it has seen of a node."""

    def __init__(self, identity: ServerIdentity, now: float) -> None:
        self.run_id = identity.run_id
        self.history: Mapping[bytes, int] | None = identity.history
        self.number = (identity.history or {}).get(identity.run_id, 0)
        """The highest count of stamps that the client has seen."""
        self.heard_at = now
        self.stamp_at = -math.inf


class QuorumLosses:
    """What the links of one engine know of restarts. A forked child inherits it. Any thread may call any method."""

    def __init__(self, size: int, continuity: Continuity, now: Callable[[], float]) -> None:
        self.continuity = continuity
        self.now = now
        self.unposted: Unposted | None = None
        self._majority = majority(size)
        self._processes: dict[int, _Process] = {}
        self._forgot_at = [-math.inf] * size  # when each node last may have lost claims
        self._moved_since: dict[int, float] = {}  # if its address has moved: when the former server was last heard
        self._maybe_restored: set[int] = set()  # those that sync each write, but may have other files now

    def connected(self, node: int, identity: ServerIdentity) -> None:
        """Record a new connection, and report if a majority may have lost claims."""
        self.continuity.is_reached = True
        known = self._processes.get(node)
        # A pool may take in a connection long after its handshake, when a later process is already known.
        if known is not None and (identity.run_id == known.run_id or identity.run_id in (known.history or ())):
            return
        if self._may_have_forgotten(known, identity):
            self._forgot(node, known, identity)
        # Only now, or another thread's connection could take the process for a known one before the loss is reported.
        self._processes[node] = _Process(identity, self.now())

    def _may_have_forgotten(self, known: _Process | None, identity: ServerIdentity) -> bool:
        if self.continuity.recovery_s:  # it also covers a backup that is newer than this client's last stamp
            return True
        if known is None:
            return False
        if not identity.is_synced or identity.was_replica:
            return True
        return identity.history is not None and identity.history.get(known.run_id, 0) < known.number

    def _forgot(self, node: int, known: _Process | None, identity: ServerIdentity) -> None:
        now = self.now()
        started_at = now - identity.uptime_s
        if known is not None and started_at < known.heard_at:
            # It ran beside the former server, so its uptime says nothing about when it took that one's place.
            self._forgot_at[node] = now
            self._moved_since[node] = known.heard_at
        else:
            self._forgot_at[node] = started_at
            self._moved_since.pop(node, None)
        if identity.is_synced:
            self._maybe_restored.add(node)
        # A lease from after this time is still on a majority, or on a node that makes the others sit out.
        at, deciding = sorted((at, number) for number, at in enumerate(self._forgot_at))[-self._majority]
        if now - at >= self.continuity.longest_pause_s:
            return
        moved_since = self._moved_since.get(deciding)
        if moved_since is None:
            self.continuity.lost(WHY, now - at)
        else:
            self.continuity.lost(WHY)
        if known is not None:  # a start is no loss for the clients without ``recovery_s``
            self.unposted = Unposted(at, at if moved_since is None else moved_since)

    def served(self) -> None:
        """Record that an operation has succeeded. Between two restarts, that shows that they are no restore of all."""
        while self._maybe_restored:
            try:
                self._forgot_at[self._maybe_restored.pop()] = -math.inf
            except KeyError:  # another thread took the last
                return

    def take_due(self) -> Collection[int]:
        """Return the nodes that are to be stamped now, and count them as stamped."""
        now = self.now()
        processes = self._processes.copy()
        due = [node for node, known in processes.items() if known.history is not None and now >= known.stamp_at]
        for node in due:
            processes[node].stamp_at = now + STAMP_EVERY_S
        return due

    def stamped(self, reply: Stamped) -> None:
        """Take in a node's count, and what other clients and the operator have posted there."""
        for known in list(self._processes.values()):
            if known.run_id == reply.run_id:
                known.number = max(known.number, reply.number)
                known.heard_at = max(known.heard_at, reply.sent)
        continuity = self.continuity
        if reply.end_age_s < max(ENDED_KEPT_S, continuity.longest_pause_s):
            continuity.end(reply.sent - reply.end_age_s)
        if reply.loss_age_s < continuity.longest_pause_s and self.now() - reply.sent < FRESH_S:
            continuity.lost(WHY, reply.loss_age_s, name=reply.loss_name)
