"""Changes of a value that depend on the present one, such as a counter, in a cache or on a single node. No I/O.

There, no quorums can decide between two clients, so the first node of the key decides. A client reads the
key, and sends that node the next record, whose counter is one higher, with a fence directly above it. So if several
clients have read the same record, the node accepts the first of their writes, and the fence refuses the others. These
clients read again. The other nodes of the key get a copy of each record that the first node has accepted.

If the first node does not answer for a second, the next one takes its place until it does. Clients can disagree about
that for a few seconds, after a node has failed or come back. Then two changes at the same time may go to different
nodes, and both may be accepted.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from ...errors import OutcomeUnknown, Unavailable
from ..data.map import StoreMap
from ..data.record import COPY_WRITERS, KEPT, Record, RecordKey, WriteStamp
from ..data.requests import Answers, NodeRequests, Operation, WriteRecords, WriteReply
from ..transport.node_health import NodeHealth
from .polling import OperationRun
from .read_poll import QuorumPoll, ReadPoll
from .write_polls import WritePoll

FIRST_WAIT_S = 1.0
"""How long an operation tries to reach the first node of a key before it takes the next one. A node that is only slow
must remain the first one, because two clients could write to different nodes otherwise."""

PATIENCE = 20
"""How many times as long as usual one try waits for a node that has to answer. Nodes that are down refuse at once."""

QUICK_TRIES = 4
"""How often a client that came second tries again at once. After that it pauses before each try."""

WRITER_SHIFT = 26
"""Makes the writer of a change a small number. A plain write with the same counter then has the higher stamp, so that a
change cannot replace it unseen. The writer stays above those of imported values."""


def update(
    run: OperationRun, key: RecordKey, change: Callable[[Record, WriteStamp], Record | None]
) -> Operation[Record | None]:
    """Read, modify and write the value of ``key``, using the function ``change`` to compute the new value. Retry if
    another client changes the key in between.

    This is for stores that have no quorums to order concurrent updates, such as caches.
    """
    # `change` receives the key's newest record and the version stamp to give the new record. It may be called several
    # times. If it returns None, nothing is written, and this function returns None.
    tries = 0
    while True:
        first, records = yield from _read_copies(run, key)
        present, newest = records[first], max(records.values(), key=lambda record: record.stamp)
        if present.stamp < newest.stamp:
            # Updates of a key go to its first replica (`first`), which decides between concurrent ones. That replica's
            # value is out of date, so write the newest value to it before applying the change.
            if newest.stamp < present.fence:
                newest = newest._replace(stamp=run.context.next_stamp(present.highest))
            yield from _write_to(run, first, key, newest)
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
        able = [name for name in names if name not in context.passed_over and name not in health.barred] or names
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
        raise run.failed(OutcomeUnknown, "it may or may not be written, since a node did not answer", poll)
    return poll.accepted


class _CopiesPoll(ReadPoll):
    """A read of one key from all servers that keep it."""

    # The read needs a reply from the first server in `names`, and waits only briefly for the others.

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
        # Also use the replies of servers that may have missed writes. An outdated value from such a server does no
        # harm, because the newest value wins.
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

    # `accepted` is None until the server has answered. `unknown` is true if an earlier attempt at this
    # write got no reply. The server may have accepted that attempt, so a refusal of the retry does not
    # prove that nothing was written.

    # Wait longer than usual for the reply to this write. If it timed out and was sent again, the second reply might not
    # show whether the first attempt had succeeded.
    patience = PATIENCE

    def __init__(self, name: str, key: RecordKey, record: Record) -> None:
        super().__init__()
        self.accepted: bool | None = None
        self.unknown = False
        self._name, self._written = name, (key, record)
        self._began_with: StoreMap | None = None
        self._unanswered = False

    def begin(self, map: StoreMap) -> None:
        super().begin(map)
        # `accepted` is None while the write's outcome is unknown. Set it to False (refused) if the store's node list
        # (`map`) has changed since the first attempt, because a different node may now be responsible for the key.
        self.accepted = None if self._began_with in (None, map) else False
        self._began_with = self._began_with or map

    def requests(self, health: NodeHealth) -> NodeRequests:
        if self.settled:
            return {}
        self.unknown |= self._unanswered
        self._unanswered = True
        return {self._name: (WriteRecords(self._map.origin, [self._written]),)}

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
    """A write that replicates a value, which one server has already accepted, to the key's other servers."""

    # `first` is the server that has already accepted the record. If the store requires only one acknowledgement per
    # write, the replies of the other servers are not awaited.

    def __init__(self, key: RecordKey, record: Record, first: str) -> None:
        super().__init__([(key, record)])
        self._accepted_by = first

    def begin(self, map: StoreMap) -> None:
        super().begin(map)
        self.votes[0].count(self._accepted_by, KEPT, None, has_vote=True)

    @property
    def settled(self) -> bool:
        return self.votes[0].won
