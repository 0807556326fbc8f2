"""Noticing that a majority of a quorum's nodes may have lost claims, and sharing that with other clients. No I/O.

One node that has lost its data sits out, because the others know the longest TTL. If a majority has lost it, none may
know, and a node that was restored from a backup looks like one that was only restarted. So clients have to notice that.

With its requests, a client *stamps* each node once a second: it raises a count that the node keeps for its present
process. A node that syncs each write, and after a restart still has the client's last count, has kept its data.
"""

import math
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from ..._transport.redis.nodes.group import ServerIdentity
from ...continuity import Continuity
from .node_layout import QuorumReply
from .rounds import majority

STAMP_EVERY_S = 1.0

ENDED_KEPT_S = 60.0
"""For how long an operator's end of the recovery delay also counts for a loss that an idle client notices only then."""

FRESH_S = 2.0
"""A reply to a stamp may lie unread while its client is idle. After this time, it no longer dates a loss."""

WHY = "most nodes of the quorum were restarted or replaced, and may have lost data"


class Stamped(NamedTuple):
    """A node's reply to `scripts.STAMP`. An age is infinite if there was no such event."""

    run_id: bytes
    number: int
    """How often the process was stamped."""
    sent: float
    """When the request was sent, by the client's clock."""
    loss_name: bytes
    loss_age_s: float
    """The age of the last loss that a client has posted."""
    end_age_s: float
    """How long ago an operator has ended the recovery delay."""

    @classmethod
    def of(cls, reply: object) -> Stamped | None:
        """Parse a reply. Return None for that of another script, or an error."""
        if type(reply) is not bytes or not reply.startswith(QuorumReply.STAMPED_PREFIX):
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
        """The node's counts of stamps by process, as of the handshake, or None if they could not be read."""
        self.number = (identity.history or {}).get(identity.run_id, 0)
        """The highest count of stamps that the client has seen."""
        self.heard_at = now
        """When the process is last known to have served."""
        self.stamp_at = -math.inf
        """When the next stamp is due."""


class QuorumLosses:
    """What the links of one engine know of restarts. A forked child inherits it. Any thread may call any method."""

    def __init__(self, size: int, continuity: Continuity, now: Callable[[], float]) -> None:
        self.continuity = continuity
        self.now = now
        self.unposted: Unposted | None = None
        self._majority = majority(size)
        self._processes: dict[int, _Process] = {}
        self._forgot_at = [-math.inf] * size  # when each node last may have lost claims
        # For each node whose address now leads to another server: when the former server was last heard.
        self._moved_since: dict[int, float] = {}
        self._maybe_restored: set[int] = set()  # the nodes that sync each write, but may have other files now

    def connected(self, node: int, identity: ServerIdentity) -> None:
        """Record a new connection, and report if a majority may have lost claims."""
        self.continuity.is_reached = True
        known = self._processes.get(node)
        # A pool may take in a connection long after its handshake, when a later process is already known.
        if known is not None and (identity.run_id == known.run_id or identity.run_id in (known.history or ())):
            return
        if self._may_have_forgotten(known, identity):
            now = self.now()
            self._note_forgetting(node, known, identity, now)
            self._report_if_majority_forgot(now, is_first_sight=known is None)
        # Only now, or another thread's connection could take the process for a known one before the loss is reported.
        self._processes[node] = _Process(identity, self.now())

    def _may_have_forgotten(self, known: _Process | None, identity: ServerIdentity) -> bool:
        """Return whether a node's new process may lack claims. ``known`` is the process before, if one was seen."""
        if self.continuity.recovery_s:  # it also covers a backup that is newer than this client's last stamp
            return True
        if known is None:
            # Files without the stamps of an earlier process may be from before the quorum's first use. They do not
            # know the longest TTL, so the node would not sit out.
            lacks_stamps = set(identity.history or ()) <= {identity.run_id}
            return identity.has_loaded_keys and lacks_stamps and not identity.is_synced
        if not identity.is_synced or identity.was_replica:
            return True
        # Files that lack a stamp which this client has seen are older than the node's last writes.
        return identity.history is not None and identity.history.get(known.run_id, 0) < known.number

    def _note_forgetting(self, node: int, known: _Process | None, identity: ServerIdentity, now: float) -> None:
        """Note the latest time at which the node may have lost claims."""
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

    def _report_if_majority_forgot(self, now: float, *, is_first_sight: bool) -> None:
        """Report a loss if a majority has forgotten claims so recently that their leases may still run."""
        oldest_first = sorted((forgot_at, node) for node, forgot_at in enumerate(self._forgot_at))
        # Only a minority has forgotten anything after `at`. So a later lease is still on a majority, or on a node that
        # makes the others sit out.
        at, deciding_node = oldest_first[-self._majority]
        if now - at >= self.continuity.longest_delay_s:
            return
        moved_since = self._moved_since.get(deciding_node)
        if moved_since is None:
            self.continuity.lost(WHY, now - at)
        else:
            self.continuity.lost(WHY)
        # With ``recovery_s``, a client reports every first sight, so that is no loss for the others.
        if not (is_first_sight and self.continuity.recovery_s):
            self.unposted = Unposted(at, at if moved_since is None else moved_since)

    def served(self) -> None:
        """Record that an operation has succeeded, and forget the restarts so far of the nodes that sync each write.

        If the quorum serves between two restarts, the nodes were restarted in turn, and not restored together.
        """
        while self._maybe_restored:
            try:
                self._forgot_at[self._maybe_restored.pop()] = -math.inf
            except KeyError:  # another thread took the last
                return

    def take_due(self) -> Collection[int]:
        """Return the nodes that are to be stamped now, and count them as stamped."""
        now = self.now()
        processes = self._processes.copy()  # other threads may add to it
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
        if reply.end_age_s < max(ENDED_KEPT_S, continuity.longest_delay_s):
            continuity.end(reply.sent - reply.end_age_s)
        is_recent_loss = reply.loss_age_s < continuity.longest_delay_s
        if is_recent_loss and self.now() - reply.sent < FRESH_S:
            continuity.lost(WHY, reply.loss_age_s, name=reply.loss_name)
