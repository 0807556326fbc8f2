"""Read-modify-write updates, such as incrementing a number, for a store that is a cache or has only one
replica. This module does no I/O.

Other stores use a quorum to decide which of two concurrent updates wins. Here, one replica decides. The replicas of
each key have a fixed order, and the first one acts as the key's primary.

A client reads the key at, say, version 7, and sends the new value to the primary as version 8. The primary then refuses
any other write of version 8. So if several clients have read the same value, only the first write succeeds. The other
clients read again and retry. Each accepted write is then copied to the key's other replicas.

If the primary does not answer for a second, the next replica stands in until it is back. For a few seconds after a
replica fails or returns, clients may disagree about which one is the primary. Two concurrent updates may then go to
different replicas, and both may be accepted.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from ...errors import OutcomeUnknown, Unavailable
from ..data.map import StoreMap
from ..data.record import ABSENT, COPY_WRITERS, KEPT, MOST, NONE, Record, RecordKey, WriteStamp, newest_of
from ..data.requests import Answers, NodeRequests, Operation, WriteRecords, WriteReply
from ..transport.node_health import NodeHealth
from .polling import OperationRun
from .read_poll import QuorumPoll, ReadPoll
from .write_polls import WritePoll

FIRST_WAIT_S = 1.0
"""How many seconds an update waits for a key's primary replica before it fails over to the next one.

A replica that is merely slow must not cause a failover. Otherwise two clients could send conflicting
updates to different replicas.
"""

PATIENCE = 20
"""The factor by which the usual timeout is multiplied for requests to a key's primary replica.

An update needs the reply of that one server, so it is worth waiting longer. This costs little, because a server that is
down refuses the connection at once.
"""

QUICK_TRIES = 4
"""How many attempts an update makes without pausing when other clients keep changing the same key. After that, it
pauses before each attempt.
"""

WRITER_SHIFT = 26
"""A right shift, in bits, that gives read-modify-write updates a small writer ID.

The writer ID is a random number that breaks ties between concurrent writes: the higher ID wins. With a small ID, an
update loses against a concurrent plain write. So it cannot overwrite a value that it never read. Imported values have
even smaller IDs, so an update still wins against them.
"""


def update(
    run: OperationRun, key: RecordKey, change: Callable[[Record, WriteStamp], Record | None]
) -> Operation[Record | None]:
    """Update ``key`` in a cache or single-replica store: read it, compute a new value with ``change``, and write that.
    Retry if another client has changed the key in between.

    No quorum is needed to detect such conflicts, because all updates of a key go to the same replica. ``run`` sends the
    requests and tracks the deadline.
    """
    # The callback `change(current_record, next_version)` returns the record to write, and is called again on each
    # retry. It can cancel the update by returning None, and the result is then None.
    tries, is_dated = 0, False
    while True:
        first, records = yield from _read_copies(run, key)
        present, newest = records[first], newest_of(records.values())
        if present.stamp != newest.stamp:
            # Every update of a key goes through its primary replica, `first`. Another replica has a newer value, so
            # bring the primary up to date before applying the update.
            if newest.stamp < present.fence:
                # The primary rejects any write with a version below its `fence`. So resend the same value
                # under a new, higher version.
                newest = newest._replace(stamp=run.context.next_stamp(present.highest))
            yield from _write_to(run, first, key, newest)
        elif present.stamp == NONE and len(records) < run.context.map.replicas and not is_dated:
            # A replica that did not answer may still have an old tombstone, whose counter this update has to exceed.
            # Concurrent updates must all choose the same counter, so they take it from a fence on the primary.
            # With the highest writer, the fence excludes every write that has its own counter.
            fence = run.context.next_stamp(present.highest)._replace(writer=MOST)
            yield from _write_to(run, first, key, ABSENT._replace(fence=fence))
            is_dated = True
            continue
        else:
            highest, writer = present.highest, COPY_WRITERS + (run.context.new_writer() >> WRITER_SHIFT)
            stamp = WriteStamp(highest.token, highest.counter + 1, writer)
            record = change(newest, stamp)
            if record is None:
                return None
            record = record._replace(fence=WriteStamp(stamp.token, stamp.counter + 1, 0))
            if (yield from _write_to(run, first, key, record)):
                copies = _CopyPoll(key, record, first)
                yield from run.settle(copies)
                if not copies.settled:
                    raise run.failed(OutcomeUnknown, "too few nodes have confirmed it", copies)
                return record
        tries += 1
        if tries >= QUICK_TRIES:
            yield from run.pause()
        if run.left_s <= 0:
            raise Unavailable(
                f"store {run.context.map.name!r}: the update timed out and nothing was written, since other "
                "clients changed the key before every attempt to write it"
            )


def _read_copies(run: OperationRun, key: RecordKey) -> Operation[tuple[str, dict[str, Record]]]:
    """Read a key from all its servers.

    Raise `Unavailable` if no server answers.
    """
    context = run.context
    health, sets = context.health, context.map.sets(key.partition)
    names = list(dict.fromkeys(name for names in sets for name in names))
    run.check_reachable([key], 1)
    while True:
        context.passed_over = frozenset(name for name in context.passed_over if not health.is_well(name))
        skipped = context.passed_over.union(health.barred, filter(health.ages.is_outdated, names))
        able = [name for name in names if name not in skipped] or names
        poll = _CopiesPoll(key, able)
        wait_s = run.left_s if len(able) == 1 else min(FIRST_WAIT_S, run.left_s / 2)
        yield from context.begin(health.now() + wait_s).settle(poll)
        if poll.settled:
            return able[0], poll.found[0]
        if len(able) == 1 or run.left_s <= 0:
            raise run.failed(Unavailable, "no node answered", poll)
        context.passed_over |= {able[0]}


def _write_to(run: OperationRun, name: str, key: RecordKey, record: Record) -> Operation[bool]:
    """Write ``record`` to the server ``name``, and return whether the server accepted it.

    Raises `OutcomeUnknown` if a reply was lost, so that it is unknown whether the record was written.
    """
    poll = _NodeWrite(name, key, record)
    yield from run.settle(poll)
    if poll.accepted is None or (poll.unknown and not poll.accepted):
        raise run.failed(
            OutcomeUnknown, "the value may or may not have been written, since a node did not answer", poll
        )
    return poll.accepted


class _CopiesPoll(ReadPoll):
    """A read of one key from all its replicas, as the first step of a read-modify-write update.

    The first server in ``names`` is the key's primary, and will receive the update. Its reply is required. The other
    replicas are asked in case they have a newer value, but the read waits only briefly for them.
    """

    hedges = False

    def __init__(self, key: RecordKey, names: Sequence[str]) -> None:
        super().__init__([key])
        self._names = names
        self._began = False

    def requests(self, health: NodeHealth) -> NodeRequests:
        super().requests(health)
        first, *others = self._names
        if self._began:
            self.patience, others = PATIENCE, []
        self._began = True
        asked = (name for name in (first, *others) if name not in self.found[0])
        self._sent = {name: [0] for name in asked if name == first or health.is_well(name)}
        return {name: self._request(name, [0]) for name in self._sent}

    def enough(self, answers: Answers) -> bool:
        super().enough(answers)
        return self.later_epoch > self.known_epoch or (self.settled and self._sent.keys() <= self._counted)

    def _count(self, name: str, replies: Sequence[Any]) -> None:
        super()._count(name, replies)
        # `_fallback` holds the values read from replicas that may be stale. Including them does no harm, because the
        # value with the newest version wins.
        for node, keys, records in self._fallback:
            self._add(node, keys, records)
        self._fallback.clear()

    @property
    def settled(self) -> bool:
        return self._names[0] in self.found[0]

    @property
    def lacking(self) -> set[str]:
        return set() if self.settled else {self._names[0]}


class _NodeWrite(QuorumPoll):
    """A write of one value to one server."""

    # Wait `patience` times longer than usual for the server's reply before resending a write. Resending is a last
    # resort, because it can leave the client unsure whether the write took effect.
    patience = PATIENCE

    def __init__(self, name: str, key: RecordKey, record: Record) -> None:
        super().__init__()
        # Whether the server accepted the write, or None until it has answered.
        self.accepted: bool | None = None
        # True if an earlier attempt got no reply. The server may have stored the value then, even if it refuses now.
        self.unknown = False
        self._name, self._written = name, (key, record)
        self._began_with: StoreMap | None = None
        self._unanswered = False

    def begin(self, map: StoreMap) -> None:
        super().begin(map)
        # If the list of servers has changed since this write began, the target server may no longer own the key. Fail
        # the write in that case, by setting `accepted` to False.
        self.accepted = None if self._began_with in (None, map) else False
        self._began_with = self._began_with or map

    def requests(self, health: NodeHealth) -> NodeRequests:
        if self.settled:
            return {}
        self.unknown |= self._unanswered
        self._unanswered = True
        return {self._name: (WriteRecords(self._map.origin, [self._written], not self._map.strict, self.now_ms()),)}

    def _count(self, name: str, replies: Sequence[Any]) -> None:
        reply = self._valid(name, replies[0])
        if isinstance(reply, WriteReply):
            self.accepted = reply.outcomes[0] == KEPT
            self._unanswered = False
        elif not isinstance(self.troubles[name], OutcomeUnknown):
            self.accepted = self._unanswered = False

    @property
    def settled(self) -> bool:
        return self.accepted is not None

    @property
    def lacking(self) -> set[str]:
        return set() if self.settled else {self._name}


class _CopyPoll(WritePoll):
    """A quorum write that replicates a value from a key's primary replica to the other replicas.

    The primary has already stored the value, and counts towards the quorum.
    """

    def __init__(self, key: RecordKey, record: Record, first: str) -> None:
        super().__init__([(key, record)])
        # The name of the primary replica, which has already stored the record.
        self._accepted_by = first

    def begin(self, map: StoreMap) -> None:
        super().begin(map)
        self.votes[0].count(self._accepted_by, KEPT, None, has_vote=True)

    @property
    def settled(self) -> bool:
        return self.votes[0].won
