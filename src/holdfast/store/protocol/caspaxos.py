"""CASPaxos (Rystsov 2018), the consensus protocol that the replicated store runs for a single key. No I/O.

It is used for conditional writes, and for reads and writes with a fencing token. An ordinary write also falls back on
it when servers have refused that write as outdated.

An operation has two phases:

- Prepare: the client picks a new version number, called the key's *fence*. A write quorum of servers promises to refuse
  writes with a lower version. The servers also return their records of the key.
- Write: the client writes with exactly that version number. So its write comes directly after the newest of those
  records. An older write that has not reached a quorum yet can no longer reach one.

A refused write may still be stored on some servers, and a later operation may pick it up from there. So a retry runs
the prepare phase again, and compares the newest record with the refused write:

- If they are the same, the write has succeeded after all.
- If the record is older, the write has not reached a quorum. The new fence keeps it from ever reaching one.
- If the record is newer, it is impossible to tell whether the write took effect.
"""

from __future__ import annotations

from collections.abc import Callable

from ...errors import OutcomeUnknown, StaleToken, Unavailable
from ..data.record import NONE, Record, RecordKey, WriteStamp, highest_stamp, newest_of
from ..data.requests import Operation
from .polling import OperationRun
from .write_polls import VoteCount


class ConditionalWrite:
    """A pending write to a key of the store that takes effect only if the key's current record meets a
    condition, as in a compare-and-swap.

    The condition is the callback ``expects``, which gets the key's newest record. If it returns False, nothing is
    written, and the attribute ``conflict`` becomes True.

    The callback can also compute the new value from that record. It then sets the attributes ``value`` and
    ``expires_ms`` of the `ConditionalWrite`.
    """

    def __init__(
        self,
        value: bytes | None,
        expires_ms: int,
        *,
        token: int | None = None,
        expects: Callable[[Record], bool] | None = None,
    ) -> None:
        self.value, self.expires_ms = value, expires_ms
        self.token = token
        self.expects = expects
        self.conflict = False
        # The version numbers of earlier attempts at this write that may have taken effect. If a retry finds the key at
        # one of these versions, the write has already succeeded.
        self._tried: list[WriteStamp] = []

    @property
    def may_be_stored(self) -> bool:
        """Whether some server may have stored the new value during an earlier attempt at this conditional write, even
        though that attempt failed.
        """
        return bool(self._tried)

    def refused(self, stamp: WriteStamp, votes: VoteCount) -> None:
        """Record that one try of this conditional write failed to reach a quorum of replicas.

        ``stamp`` is the version that it tried to write. ``votes`` shows which replicas accepted or refused it.
        """
        # A write that missed its quorum may still take effect. Remember its version number, so that a retry can detect
        # that and avoid writing twice.
        if not votes.nowhere:
            self._tried.append(stamp)

    def may_replace(self, newest: Record) -> bool:
        """Return whether this compare-and-set still has to write its value, given the key's current record ``newest``.

        It does not if the comparison fails, which also sets ``self.conflict``. Nor does it if an earlier attempt has
        already written the value.

        Raise `OutcomeUnknown` if an earlier attempt's outcome cannot be determined.
        """
        if newest.stamp in self._tried:
            return False
        if self._tried and newest.stamp > self._tried[-1]:
            raise OutcomeUnknown(
                "another client wrote the key at the same time, so the outcome of this write is unknown: "
                "this client's value was either overwritten, or never written"
            )
        self.conflict = self.expects is not None and not self.expects(newest)
        return not self.conflict


def read(
    run: OperationRun, key: RecordKey, highest: WriteStamp, token: int | None = None, seen: WriteStamp = NONE
) -> Operation[Record]:
    """Read ``key`` through consensus. ``highest`` is its highest known stamp or fence, and ``seen`` its value's stamp.

    With a ``token``, the value is written again under that token, so that no pending write of an earlier holder can
    replace it. Raise `StaleToken` if the key was already accessed with a higher token.
    """
    context = run.context
    while True:
        # Raising only the token keeps the value's version. Several readers may use that same fence, which is safe
        # because each of them writes nothing with it but the value of that version.
        raised = seen._replace(token=token or 0)
        keeps_version = raised > seen and raised >= highest
        fence = raised if keeps_version else context.next_stamp(highest, token)
        poll = yield from run.promise(key, fence)
        votes, known = poll.votes, list(poll.promised.values())
        if votes.won:
            newest, agreed = poll.newest
            if agreed and token in (None, newest.stamp.token):
                return newest
            if not keeps_version or newest.stamp.version == seen.version:
                rewritten = context.rewritten(newest, fence)
                (votes,) = yield from run.write_back([(key, rewritten)])
                if votes.won:
                    return rewritten
        yield from run.pause()
        (found,) = yield from run.read([key])
        newest = newest_of(found.values())
        if token is None and all(record.stamp == newest.stamp for record in found.values()):
            return newest
        highest, seen = highest_stamp(found.values(), votes.highest), newest_of([newest, *known]).stamp


def rewrite(run: OperationRun, key: RecordKey, highest: WriteStamp, awaited: frozenset[str]) -> Operation[Record]:
    """Write the newest record of ``key`` again above ``highest``, after hearing the ``awaited`` nodes."""
    while True:
        fence = run.context.next_stamp(highest)
        poll = yield from run.promise(key, fence, awaited)
        votes = poll.votes
        if votes.won and awaited.isdisjoint(votes.no):
            record = run.context.rewritten(poll.newest[0], fence)
            (votes,) = yield from run.write_back([(key, record)])
            if votes.won:
                return record
        yield from run.pause()
        highest = max(fence, votes.highest)


def write(run: OperationRun, key: RecordKey, change: ConditionalWrite, highest: WriteStamp) -> Operation[Record]:
    """Apply the conditional write ``change`` to ``key``, using the CASPaxos consensus protocol. ``run`` sends the
    requests. ``highest`` is the key's highest version seen so far.

    Raise `StaleToken` if the write has an outdated fencing token, because a later lock holder
    has already accessed the key.
    """
    try:
        return (yield from _write(run, key, change, highest))
    except StaleToken as stale:
        stale.maybe_written = change.may_be_stored
        raise
    except Unavailable as error:
        if change.may_be_stored:
            raise OutcomeUnknown(f"some nodes refused the write, and others may have accepted it: {error}") from None
        raise


def _write(run: OperationRun, key: RecordKey, change: ConditionalWrite, highest: WriteStamp) -> Operation[Record]:
    context = run.context
    while True:
        fence = context.next_stamp(highest, change.token)
        poll = yield from run.promise(key, fence)
        votes = poll.votes
        if votes.won:
            newest, agreed = poll.newest
            if change.may_replace(newest):
                record = Record(fence, change.value, change.expires_ms, fence)
            elif change.conflict and agreed and not change.may_be_stored:
                return newest
            else:
                record = context.rewritten(newest, fence)
            if change.conflict:
                (votes,) = yield from run.write_back([(key, record)])
            else:
                (votes,) = yield from run.write([(key, record)])
                if not votes.won:
                    change.refused(fence, votes)
            if votes.won:
                return record
        yield from run.pause()
        # This attempt failed because another client wrote the key concurrently. Read the key's current versions from
        # the servers, so that the next attempt can use a higher one.
        (heads,) = yield from run.read([key], heads=True)
        highest = highest_stamp(heads.values(), votes.highest)
