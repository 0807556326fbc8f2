"""Quorum reads in the replicated store: which servers to ask, whose replies count, and when there are enough. No I/O.

A server's reply counts only if all of these are true:

- The server belongs to this store.
- It has the same version of the store's server list as the client.
- It still has every write that it ever acknowledged. After losing its data, it counts again only once the data has been
  copied back from other servers.
- It was not away for so long that it may have values whose tombstones are gone (`data.ages`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import Any

from ...errors import Misuse, Unavailable
from ..data import marker as markers
from ..data.ages import NodeAges, away_too_long
from ..data.map import StoreMap
from ..data.marker import EMPTY, NEW, SERVING, STALE, NodeMarker
from ..data.record import Record, RecordKey
from ..data.requests import (
    CLIENT_OUTDATED,
    FOREIGN,
    Answers,
    FenceReply,
    NodeRefusal,
    NodeRequest,
    NodeRequests,
    ReadRecords,
    RecordsReply,
    WriteRecords,
    WriteReply,
)
from ..transport.node_health import NodeHealth

# A server sends the same encoded status record with almost every reply to a read, so cache the result of decoding it.
_unpack_marker = lru_cache(maxsize=256)(markers.unpack)

_RESULTS = frozenset((RecordsReply, WriteReply, FenceReply))


class ForgotData(Unavailable):
    """An error that explains why a replica's reply does not count towards a quorum: the replica has lost its data,
    or is new and has none yet.
    """


class LaterEpoch(Exception):
    """Raised if a server reports a later epoch (version of the store's list of servers) than this client knows."""

    def __init__(self, epoch: int) -> None:
        super().__init__(epoch)
        self.epoch = epoch


class QuorumPoll:
    """The base class for a read or write that is sent to the replicas of some keys, and retried until a
    quorum of them has answered.
    """

    hedges = False
    """Whether to send backup requests to other replicas when a server is slow to reply."""

    patience = 1
    """How long this kind of read or write waits for replies in each attempt, as a multiple of the usual timeout.
    Subclasses raise it if they must wait for a slow server.
    """

    # The run that settles the poll sets these three.
    ages: NodeAges
    now_ms: Callable[[], int]
    without: frozenset[str]

    def __init__(self) -> None:
        self.later_epoch = 0
        """Normally 0. When a server reports that this client's server list is outdated, this holds the newer version
        number until the client has reloaded the list.
        """
        self.known_epoch = 0
        """The highest version number of the server list that this operation has tried to load.

        When a server reports a newer list, the operation normally pauses to load it. This number keeps the operation
        from pausing twice for the same list.
        """
        self.troubles: dict[str, Exception] = {}
        """For each server whose last reply did not count towards the quorum, the error that explains why."""
        self._counted: set[str] = set()  # nodes whose replies to the current attempt have already been processed

    def begin(self, map: StoreMap) -> None:
        """Start or restart this quorum read or write with the server list ``map``, discarding all earlier replies."""
        self._map = map
        self.witnesses: dict[str, int] = {}
        """The nodes whose records this poll relies on, each with the ``compared_ms`` of its answer."""

    def requests(self, health: NodeHealth) -> NodeRequests:
        """Return the requests for the next attempt at a quorum read or write, grouped by the name of
        the server to send them to.

        ``health`` says which servers are slow or down.
        """
        raise NotImplementedError

    def hedge(self, health: NodeHealth) -> NodeRequests:
        """Return backup requests to send to other servers if the first ones are slow to answer (hedged requests).
        By default there are none.

        ``health`` says which servers are slow or down.
        """
        return {}

    def enough(self, answers: Answers) -> bool:
        """Count the new replies in ``answers``, and return whether to stop waiting for more. That is the case once a
        quorum has answered, or a server reports that this client's list of servers is outdated.
        """
        for name, answer in answers.items():
            if name not in self._counted:
                self._counted.add(name)
                try:
                    self._count(name, [answer] if isinstance(answer, Exception) else answer)
                except LaterEpoch as later:
                    self.later_epoch = later.epoch
        return self.settled or self.later_epoch > self.known_epoch

    def end(self) -> None:
        """End the current attempt at a quorum read or write, without waiting for the remaining replicas to reply."""
        self._counted.clear()

    @property
    def settled(self) -> bool:
        """Whether enough servers have answered to decide the outcome of this quorum request."""
        raise NotImplementedError

    @property
    def lacking(self) -> set[str]:
        """The names of the servers that still have to answer for this request to reach its quorum."""
        raise NotImplementedError

    def _count(self, name: str, replies: Sequence[Any]) -> None:
        """Count the replies of the server ``name`` towards this request's quorum."""
        # If the request failed, `replies` contains only the error.
        raise NotImplementedError

    def _valid(self, name: str, reply: Any) -> Any:
        """Return ``reply`` if the server ``name`` carried out the request. Otherwise record why
        it did not, and return None.
        """
        if type(reply) in _RESULTS:
            return reply
        if isinstance(reply, NodeRefusal) and reply.why == CLIENT_OUTDATED:
            # This client's list of servers is outdated. The exception tells the caller to load the newer list.
            raise LaterEpoch(int(reply.said))
        self.troubles[name] = reply if isinstance(reply, Exception) else _refused(name, reply)
        return None

    def _has_vote(self, name: str, state: str) -> bool:
        """Return whether a server's answer counts towards the quorum, given its ``state``.

        It does not if the server is new or has lost its data, and has not been refilled yet.
        """
        if state == EMPTY:
            self.troubles[name] = ForgotData(
                f"node {name} is still waiting for a copy of the data from the other nodes (it was restarted, "
                "lost its data or is new)"
            )
        return state != EMPTY

    def _is_witness(self, name: str, compared_ms: int) -> bool:
        """Note the age that came with a node's records, and return False if the node is known to be outdated."""
        ages = self.ages
        ages.note(name, compared_ms)
        if ages.lagging and ages.is_outdated(name):
            self.troubles[name] = away_too_long(name)
            return False
        self.witnesses.setdefault(name, compared_ms)
        return True


class ReadPoll(QuorumPoll):
    """The state of one quorum read. It chooses which replicas to ask for some keys, and collects their
    replies until it has enough.
    """

    hedges = True

    def __init__(self, keys: Sequence[RecordKey], *, heads: bool = False, spread: bool = False) -> None:
        super().__init__()
        self.keys = keys
        self._heads, self._spread = heads, spread
        # Nodes that replied with an older version of the store's node list than this client has.
        self._outdated: set[str] = set()
        self._poor: set[str] = set()  # nodes to ask last on a retry, because they gave no usable reply before
        self._waited = False

    def begin(self, map: StoreMap) -> None:
        super().begin(map)
        self._sets = [map.sets(key.partition) for key in self.keys]
        # For each key that is being read, the records that the replicas have returned, by server name.
        self.found: list[dict[str, Record]] = [{} for _ in self.keys]
        self._pending = dict.fromkeys(range(len(self.keys)))
        # This list holds the answers of nodes that may have missed writes. They may be stale, so they are used only if
        # too few other nodes answer.
        self._fallback: list[tuple[str, Sequence[int], Sequence[Record]]] = []
        self._sent: dict[str, list[int]] = {}

    def requests(self, health: NodeHealth) -> NodeRequests:
        self._sent.clear()
        return self.hedge(health)

    def hedge(self, health: NodeHealth) -> NodeRequests:
        """Return read requests for replicas that have not been asked yet. They serve as a backup when other replicas
        are slow (hedged requests).

        The result maps each server's name to its requests. ``health`` is used to pick healthy servers first.
        """
        self._health, self._incarnations = health, health.incarnations
        self.troubles.update(health.barred)
        for name in self._poor:
            health.set_aside(name)
        order, read = health.quickest if self._spread else health.order, self._map.read
        chosen: dict[str, list[int]] = {}
        for index in self._pending:
            found = self.found[index]
            for names in self._sets[index]:
                lacking = read - len(found.keys() & names)
                ordered = order(names)
                if self.without:
                    ordered = [name for name in ordered if name not in self.without]
                if self._poor:
                    ordered = sorted(ordered, key=self._poor.__contains__)
                for name in ordered:
                    if lacking > 0 and name not in found and name not in self._sent and name not in health.barred:
                        lacking -= 1
                        keys = chosen.setdefault(name, [])
                        if not keys or keys[-1] != index:
                            # While a partition is being moved, a node can be in both its old and its new set of
                            # replicas. The check above avoids asking that node for the same key twice.
                            keys.append(index)
        self._sent.update(chosen)
        return {name: self._request(name, keys) for name, keys in chosen.items()}

    def _request(self, name: str, keys: Sequence[int]) -> Sequence[NodeRequest]:
        read = ReadRecords([self.keys[index] for index in keys], self._heads)
        return (WriteRecords(self._map.origin, ()), read) if name in self._outdated else (read,)

    def _count(self, name: str, replies: Sequence[Any]) -> None:
        reply = self._valid(name, replies[-1])
        marker = self._marker(name, reply) if isinstance(reply, RecordsReply) else None
        if marker is None or (self._incarnations and not self._is_known(name, marker)):
            self._poor.add(name)
        elif marker.epoch < self._map.epoch:
            self._outdated.add(name)
        elif marker.state != EMPTY and not self._is_witness(name, marker.compared_ms):
            self._poor.add(name)
        elif marker.state == SERVING and (self._map.strict or self._health.is_current(name)):
            self._add(name, self._sent[name], reply.records)
        else:
            if marker.state != SERVING:
                self._poor.add(name)
            if self._has_vote(name, marker.state) or (not self._map.strict and marker.began_as != STALE):
                self._fallback.append((name, self._sent[name], reply.records))

    def _marker(self, name: str, reply: RecordsReply) -> NodeMarker | None:
        marker = None if reply.marker is None else _unpack_marker(reply.marker)
        if marker is None or marker.store != self._map.store:
            self.troubles[name] = _refused(name, NodeRefusal(FOREIGN, marker.store) if marker else None)
            return None
        if marker.epoch > self._map.epoch:
            raise LaterEpoch(marker.epoch)
        return marker

    def _is_known(self, name: str, marker: NodeMarker) -> bool:
        """Return False if the server ``name`` seems to have been wiped since this client last
        saw it, and True otherwise.

        ``marker`` is the status that the server has just reported, including its ID. A wiped server claims to be new,
        and has a different ID from the one that this client remembers.
        """
        # A changed ID (`incarnation`) means that the server was wiped. That is a problem only if it also claims to be
        # brand new (`NEW`). Otherwise the store already knows about the data loss.
        if self._incarnations.get(name, marker.incarnation) == marker.incarnation or marker.began_as != NEW:
            return True
        # Leave this server out of the quorum, since it may have lost writes. Background maintenance will check
        # whether it needs restoring.
        self.troubles[name] = ForgotData(f"node {name} seems to have lost its data")
        return False

    def _add(self, name: str, keys: Sequence[int], records: Iterable[Record]) -> None:
        for index, record in zip(keys, records, strict=True):
            found = self.found[index]
            found[name] = record
            sets, needed = self._sets[index], self._map.read
            # The read of a key is complete once a quorum has answered. A key that is being moved between nodes has
            # two sets of replicas, old and new, and needs a quorum in each. Otherwise all answers come from one set,
            # so it is enough to count them.
            if len(found) >= needed and (len(sets) == 1 or all(len(found.keys() & names) >= needed for names in sets)):
                self._pending.pop(index, None)

    def end(self) -> None:
        """End the current attempt of this quorum read, and stop waiting for the servers that have not answered."""
        silent = self._sent.keys() - self._counted
        self._poor |= silent
        super().end()
        # If read and write quorums need not overlap (not `strict`), a replica that did not answer may hold the only
        # copy of the latest value. Give such replicas one more try.
        waits = bool(silent) and not self._map.strict and not self._waited
        self._waited = self._waited or waits
        if self._pending and not waits:
            # Too few up-to-date replicas have answered, so complete the read quorum with lagging ones. With
            # overlapping quorums, at least one reply still has the latest value. Without them, the user has
            # chosen to accept stale reads.
            for name, keys, records in self._fallback:
                self._add(name, keys, records)
        self._fallback.clear()

    @property
    def settled(self) -> bool:
        return not self._pending

    @property
    def lacking(self) -> set[str]:
        return {
            name
            for index in self._pending
            for names in self._sets[index]
            for name in names
            if name not in self.found[index]
        }


def _refused(name: str, refusal: Any) -> Exception:
    if isinstance(refusal, NodeRefusal) and refusal.why == FOREIGN:
        return Misuse(f"a request was refused, because node {name} {markers.belongs_elsewhere(refusal.said)}")
    return ForgotData(
        f"node {name} cannot be used until it joins or rejoins the store (it is new, was restarted, or lost its data)"
    )
