"""Updates in a cache, or a store with one replica, where no quorum decides between them. No I/O.

The first of a key's nodes is its primary. A client that has read counter 7 sends its value there with counter 8, and
the primary then refuses any other write with that counter. The other clients read again and retry. Each accepted write
is then copied to the other replicas.

That is safe only if no other write can land between the record that was read and the new counter. So an update counts
on from a fence only once that is *closed*: with the highest writer, a fence excludes every write of its own counter.

If the primary fails, refuses writes or is silent for a second, the next replica stands in. For a few seconds after a
node fails or returns, clients may disagree about the primary, and two concurrent updates may both be accepted.
"""

import math
from collections.abc import Callable, Container, Sequence
from typing import Any, override

from ...errors import OutcomeUnknown, Unavailable
from ..data.map import StoreMap
from ..data.record import COPY_WRITERS, KEPT, MOST, NONE, Record, RecordKey, WriteStamp, newest_of
from ..data.requests import Answers, Delay, NodeRequests, Operation, WriteRecords, WriteReply
from ..transport.node_health import NodeHealth
from .cache_rules import CacheRead, CacheWrite, is_too_old_to_update, primaries_in_turn
from .operation_run import OperationRun
from .read_tally import QuorumTally, ReadTally
from .update_queue import needed_s
from .write_tallies import WriteTally

FIRST_WAIT_S = 1.0
"""How long an update waits for the primary. If a merely slow one were passed over, updates could conflict."""

PRIMARY_READS = [(0.9, 3), (0.1, 1)]
"""The reads after which a cache passes over the primary, each with its share of the wait and its most tries.
The first error may only show a closed connection. A pause of this process can use up the first read's time.
"""

PATIENCE = 20
"""The factor for the timeout of requests to the primary. A node that is down still refuses the connection at once."""

QUICK_TRIES = 4
"""How many attempts an update makes before it begins to pause between them."""

WRITER_SHIFT = 26
"""Gives updates a small writer ID, so that they lose a tie against a plain write whose value they never read. They
still win against imported values, whose IDs are smaller.
"""


def update(
    run: OperationRun,
    key: RecordKey,
    change: Callable[[Record, WriteStamp], Record | None],
    least_counter: int | None = None,
) -> Operation[Record | None]:
    """Read ``key``, and write ``change(record, next_stamp)``. Retry if another client has changed it in between.

    If ``change`` returns None, write nothing and return None. With ``least_counter``, the record ends up with a stamp
    of at least that counter, so it also replaces older values that this update could not read.
    """
    reserve_s = min(needed_s(run.context, key.partition), run.left_s / 2)
    tries = 0
    has_set_fence = False
    refusals: dict[str, Exception] = {}
    while True:
        primary, records = yield from _read_copies(run, key, refusals)
        present = records[primary]
        newest = newest_of(records.values())
        is_behind = present.stamp != newest.stamp and newest.stamp >= present.fence
        # A replica that did not answer may still have an old tombstone, whose counter this update has to exceed.
        may_meet_tombstone = present.stamp == NONE and len(records) < run.context.map.replicas
        is_too_old = is_too_old_to_update(run.context.map, key.partition, present.highest, run.context.wall_ms())
        if is_behind:
            # Another replica has a newer value, so the primary gets that value first. If its fence would refuse the
            # value, the update builds on the value and counts from the fence.
            yield from _write_to(run, primary, key, newest, refusals)
        elif (may_meet_tombstone or is_too_old) and not has_set_fence:
            # Concurrent updates must all choose the same counter, so they take it from a fence on the primary.
            fence = _closed(run.context.next_stamp(present.highest))
            yield from _write_to(run, primary, key, present._replace(fence=fence), refusals)
            has_set_fence = True
            continue
        else:
            highest = present.highest
            writer = COPY_WRITERS + (run.context.new_writer() >> WRITER_SHIFT)
            stamp = WriteStamp(highest.token, highest.counter + 1, writer)
            record = change(newest, stamp)
            if record is None:
                return None
            # With this fence, the primary refuses every other write that has the same counter.
            fence = WriteStamp(stamp.token, max(stamp.counter + 1, least_counter or 0), MOST)
            record = record._replace(fence=fence)
            is_unchanged = True
            if _has_open_promise(present):
                # A `cas` may still write at its fence, and this update would replace that value unread. Closing the
                # fence makes the `cas` try again. If it has written already, the primary refuses the old record.
                closing = present._replace(fence=_closed(highest))
                is_unchanged = yield from _write_to(run, primary, key, closing, refusals)
            if is_unchanged and (yield from _write_to(run, primary, key, record, refusals)):
                if least_counter is not None:
                    return (yield from _write_at_fence(run, key, record))
                copies = (_CacheReplicaWrite if run.is_cache else _ReplicaWrite)(key, record, primary, run)
                yield from run.settle(copies)
                if not copies.settled:
                    raise run.failed(OutcomeUnknown, "too few nodes have confirmed it", copies)
                return record
        tries += 1
        if tries >= QUICK_TRIES:
            yield from run.pause()
        if run.left_s <= (0 if is_behind else reserve_s):
            lost_races = "other clients changed the key before every attempt to write it"
            why = "; ".join(map(str, refusals.values())) or lost_races
            raise Unavailable(
                f"store {run.context.map.name!r}: the update timed out and nothing was written, since {why}"
            )


def _write_at_fence(run: OperationRun, key: RecordKey, record: Record) -> Operation[Record]:
    """Write a record that the primary has accepted to all replicas, with its fence as its stamp."""
    # Later updates count on from that fence, so this write cannot undo them. A stamp fresh from the clock could: it
    # would delete a key that another client has added since the primary accepted the record.
    raised = record._replace(stamp=record.fence)
    try:
        yield from run.write([(key, raised)])
    except Unavailable as error:
        raise OutcomeUnknown(f"one node has stored the write, but too few have confirmed it: {error}") from None
    return raised


def _closed(fence: WriteStamp) -> WriteStamp:
    return fence._replace(writer=MOST)


def _has_open_promise(record: Record) -> bool:
    """Return whether `caspaxos` has raised the record's fence, and has not written at that fence yet."""
    # The writer 0 marks the fence of a doubtful record, or of an earlier release's update.
    return record.fence > record.stamp and record.fence.writer not in (0, MOST)


def _read_copies(
    run: OperationRun, key: RecordKey, refusing: Container[str]
) -> Operation[tuple[str, dict[str, Record]]]:
    """Return the key's primary, and the records of its nodes. Raise `Unavailable` if none answers.

    The nodes that are ``refusing`` this update's writes come last in a cache. The next update asks them first again, so
    that all clients return to them at the same time.
    """
    context = run.context
    health = context.health
    sets = context.map.sets(key.partition)
    names = list(dict.fromkeys(name for names in sets for name in names))
    run.check_reachable([key], 1)
    turns: list[str] = []
    while True:
        context.passed_over = frozenset(name for name in context.passed_over if not health.is_well(name))
        if run.is_cache:
            usable = [name for name in names if name not in health.barred] or names
            usable = sorted(usable, key=refusing.__contains__)
            turns = turns[1:] or primaries_in_turn(health, usable, context.passed_over)
            able = turns
        else:
            able = [name for name in names if name not in context.passed_over.union(health.barred)] or names
        wait_s = run.left_s if len(able) == 1 else min(FIRST_WAIT_S, run.left_s / 2)
        parts = PRIMARY_READS if run.is_cache and len(able) > 1 else [(1.0, math.inf)]
        for share, most_tries in parts:
            tally = (_CachePrimaryRead if run.is_cache else _PrimaryRead)(key, list(dict.fromkeys(able)))
            reading = run.part(min(share * wait_s, run.left_s), most_tries=most_tries)
            yield from reading.settle(tally)
            if tally.settled:
                run.rest_on(reading)
                return able[0], tally.found[0]
        if len(able) == 1 or run.left_s <= 0:
            raise run.failed(Unavailable, "no node could take the update", tally)  # pyright: ignore[reportPossiblyUnboundVariable]
        context.passed_over |= {able[0]}


def _write_to(
    run: OperationRun, name: str, key: RecordKey, record: Record, refusals: dict[str, Exception]
) -> Operation[bool]:
    """Return whether the node accepted the record. Raise `OutcomeUnknown` if a reply was lost.

    ``refusals`` keeps the error of each node whose latest write has failed.
    """
    tally = _NodeWrite(name, key, record, run.generation)
    tally.is_cache = run.is_cache
    yield from run.settle(tally)
    refusals.pop(name, None)
    refusals.update(tally.troubles)
    if tally.accepted is None or (tally.unknown and not tally.accepted):
        raise run.failed(
            OutcomeUnknown, "the value may or may not have been written, since a node did not answer", tally
        )
    return tally.accepted


class _PrimaryRead(ReadTally):
    """A read of one key that needs the primary, the first of ``names``. It waits briefly for the others' values."""

    hedges = False

    def __init__(self, key: RecordKey, names: Sequence[str]) -> None:
        super().__init__([key], precedes_write=True)
        self._names = names
        self._began = False

    @override
    def requests(self, health: NodeHealth) -> NodeRequests:
        super().requests(health)
        primary, *others = self._names
        if self._began:
            self.patience = PATIENCE
            others = []
        self._began = True
        asked = (name for name in (primary, *others) if name not in self.found[0])
        self._sent = {name: [0] for name in asked if name == primary or health.is_well(name)}
        return {name: self._request(name, [0]) for name in self._sent}

    @override
    def enough(self, answers: Answers) -> bool:
        super().enough(answers)
        return self.later_epoch > self.known_epoch or (self.settled and self._sent.keys() <= self._counted)

    @override
    def _count(self, name: str, replies: Sequence[Any]) -> None:
        super()._count(name, replies)
        # Nodes that may be stale do no harm here, because the newest record wins.
        self.found[0].update(self._heard[0])
        for node, keys, records in self._fallback:
            self._add(node, keys, records)
        self._fallback.clear()

    @property
    @override
    def settled(self) -> bool:
        return self._names[0] in self.found[0]

    @property
    @override
    def lacking(self) -> set[str]:
        return set() if self.settled else {self._names[0]}


class _CachePrimaryRead(_PrimaryRead, CacheRead):
    """The same in a cache, whose primary may be empty."""

    @override
    def overtime(self, health: NodeHealth, delay: Delay) -> NodeRequests | None:
        return {}  # all nodes that could answer have been asked

    @property
    @override
    def lacking(self) -> set[str]:
        # A counter would start again if an empty primary decided alone, so the others get the primary's time.
        is_awaiting_others = self._names[0] in self.empty
        return self._sent.keys() - self._counted if is_awaiting_others else super().lacking


class _NodeWrite(QuorumTally):
    """A write of one record to one node."""

    # Resending is the last resort, because it can leave the outcome unknown.
    patience = PATIENCE

    def __init__(self, name: str, key: RecordKey, record: Record, generation: int) -> None:
        super().__init__()
        # None until the node has answered.
        self.accepted: bool | None = None
        # Whether an earlier attempt got no reply. The node may have stored the value then, even if it refuses now.
        self.unknown = False
        self._name = name
        self._written = (key, record)
        self._rests_on = generation
        self._began_with: StoreMap | None = None
        self._unanswered = False

    @override
    def begin(self, map: StoreMap) -> None:
        super().begin(map)
        # If the map has changed, the node may no longer keep the key, so the write fails.
        self.accepted = None if self._began_with in (None, map) else False
        self._began_with = self._began_with or map

    @override
    def requests(self, health: NodeHealth) -> NodeRequests:
        if self.settled:
            return {}
        self.unknown |= self._unanswered
        self._unanswered = True
        write = WriteRecords(self._map.origin, [self._written], self.is_cache, self.now_ms(), self._rests_on)
        return {self._name: (write,)}

    @override
    def _count(self, name: str, replies: Sequence[Any]) -> None:
        reply = self._valid(name, replies[0])
        if isinstance(reply, WriteReply):
            self.accepted = reply.outcomes[0] == KEPT
            self._unanswered = False
        elif not isinstance(self.troubles[name], OutcomeUnknown):
            self.accepted = False
            self._unanswered = False

    @property
    @override
    def settled(self) -> bool:
        return self.accepted is not None

    @property
    @override
    def lacking(self) -> set[str]:
        return set() if self.settled else {self._name}


class _ReplicaWrite(WriteTally):
    """A write to the other replicas of a record that the primary has stored. The primary counts towards the quorum."""

    def __init__(self, key: RecordKey, record: Record, primary: str, run: OperationRun) -> None:
        super().__init__([(key, record)], run.generation, run.context.wall_us)
        self._accepted_by = primary

    @override
    def begin(self, map: StoreMap) -> None:
        super().begin(map)
        self.votes[0].count(self._accepted_by, KEPT, None, has_vote=True)
        self.votes[0].stored_by[self._accepted_by] = True  # so no other node is waited for

    @property
    @override
    def settled(self) -> bool:
        return self.votes[0].won


class _CacheReplicaWrite(_ReplicaWrite, CacheWrite):
    """The same in a cache."""
