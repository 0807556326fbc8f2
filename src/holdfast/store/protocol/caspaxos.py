"""CASPaxos (Rystsov 2018) for one key: for conditional writes, for tokens, and for plain writes that were fenced.

- Prepare: the client raises the key's fence on a write quorum, whose nodes return their records.
- Write: it writes with exactly the stamp of that fence, so directly after the newest of those records. An older
  write that has not reached a quorum yet can no longer reach one.

A refused write may still be on some nodes, where a later operation may pick it up. So a retry prepares again, and
compares the newest record with the refused write:

- If they are the same, the write has succeeded after all.
- If the record is older, the write has not reached a quorum. The new fence keeps it from ever reaching one.
- If the record is newer, it is impossible to tell whether the write took effect. The same holds if a floor has
  risen above the write, since a newer record may have been purged.
"""

from collections.abc import Callable

from ...errors import OutcomeUnknown, StaleToken, Unavailable
from ..data.record import NONE, Record, RecordKey, WriteStamp, copy_writer, highest_stamp, newest_of
from ..data.requests import Operation
from .operation_run import OperationRun
from .write_tallies import VoteCount


class ConditionalWrite:
    """A write that takes effect only if ``expects`` accepts the key's newest record. Otherwise ``conflict`` is set.

    ``expects`` may also set ``value`` and ``expires_ms`` from that record.
    """

    def __init__(
        self,
        value: bytes | None,
        expires_ms: int,
        *,
        token: int | None = None,
        expects: Callable[[Record], bool] | None = None,
    ) -> None:
        self.value = value
        self.expires_ms = expires_ms
        self.token = token
        self.expects = expects
        self.conflict = False
        # The stamps of earlier attempts that may have taken effect.
        self._tried: list[WriteStamp] = []
        self._generation = 0  # of the first of them

    @property
    def may_be_stored(self) -> bool:
        """Whether a failed attempt may have left the value on some node."""
        return bool(self._tried)

    def refused(self, stamp: WriteStamp, votes: VoteCount, generation: int) -> None:
        """Note an attempt that missed its quorum. It may still take effect, and a retry must not write twice."""
        if not votes.nowhere:
            self._generation = self._generation if self._tried else generation
            self._tried.append(stamp)

    def may_replace(self, newest: Record, floor: int) -> bool:
        """Return False if the condition fails, or an earlier attempt has written the value.

        Raise `OutcomeUnknown` if an earlier attempt's outcome cannot be determined.
        """
        if newest.stamp in self._tried:
            # An attempt in between may have found a conflict, but no quorum has confirmed what it found.
            self.conflict = False
            return False
        if self._tried and newest.stamp > self._tried[-1]:
            raise OutcomeUnknown(
                "another client wrote the key at the same time, so the outcome of this write is unknown: "
                "this client's value was either overwritten, or never written"
            )
        if self._tried and floor > self._generation:
            raise OutcomeUnknown(
                "the write took so long that the nodes no longer accept it, and its outcome is unknown: this "
                "client's value was either deleted since, or never written"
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
        keeps_version = NONE < seen < raised and raised >= highest
        fence = raised if keeps_version else context.next_stamp(highest, token)
        if token is not None and seen.is_copy and not keeps_version:
            # What no application has written stays open to an import.
            fence = fence._replace(writer=copy_writer(context.random()))
            keeps_version = True
        tally = yield from run.promise(key, fence)
        votes = tally.votes
        known = list(tally.promised.values())
        if votes.won:
            newest, agreed = tally.newest
            # A key without a value is written again in any case, so that it remembers the token for a whole grace.
            is_live = newest.value_at(context.wall_ms()) is not None
            # A write quorum has this record already, so no later read can return an older one.
            if agreed and (token is None or (token == newest.stamp.token and is_live)):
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
        highest = highest_stamp(found.values(), votes.highest)
        seen = newest_of([newest, *known]).stamp


def rewrite(run: OperationRun, key: RecordKey, highest: WriteStamp, awaited: frozenset[str]) -> Operation[Record]:
    """Write the newest record of ``key`` again above ``highest``, after hearing the ``awaited`` nodes."""
    while True:
        fence = run.context.next_stamp(highest)
        tally = yield from run.promise(key, fence, awaited)
        votes = tally.votes
        if votes.won and awaited.isdisjoint(votes.no):
            record = run.context.rewritten(tally.newest[0], fence)
            (votes,) = yield from run.write_back([(key, record)])
            if votes.won:
                return record
        yield from run.pause()
        highest = max(fence, votes.highest)


def write(run: OperationRun, key: RecordKey, change: ConditionalWrite, highest: WriteStamp) -> Operation[Record]:
    """Apply ``change`` above ``highest``. Raise `StaleToken` if the key was already accessed with a higher token."""
    try:
        return (yield from _write(run, key, change, highest))
    except StaleToken as stale:
        stale.maybe_written = change.may_be_stored
        raise
    except Unavailable as error:
        if change.may_be_stored:
            raise OutcomeUnknown(f"some nodes refused the write, and others may have accepted it: {error}") from None
        raise


def retry(
    run: OperationRun, key: RecordKey, record: Record, votes: VoteCount, generation: int, token: int | None = None
) -> Operation[Record]:
    """Complete the plain write of ``record``, which got these ``votes`` under ``generation``, and never write twice."""
    change = ConditionalWrite(record.value, record.expires_ms, token=token)
    change.refused(record.stamp, votes, generation)
    return write(run, key, change, votes.highest)


def _write(run: OperationRun, key: RecordKey, change: ConditionalWrite, highest: WriteStamp) -> Operation[Record]:
    context = run.context
    while True:
        fence = context.next_stamp(highest, change.token)
        tally = yield from run.promise(key, fence)
        votes = tally.votes
        if votes.won:
            newest, agreed = tally.newest
            if change.may_replace(newest, tally.floor.least):
                record = Record(fence, change.value, change.expires_ms, fence)
            # A failed condition is a read. It needs no write if a quorum has that record, and if no refused attempt is
            # left that a later operation could pick up.
            elif change.conflict and agreed and not change.may_be_stored:
                return newest
            else:
                record = context.rewritten(newest, fence)
            if change.conflict:
                (votes,) = yield from run.write_back([(key, record)])
            else:
                (votes,) = yield from run.write([(key, record)])
                if not votes.won:
                    change.refused(fence, votes, run.generation)
            if votes.won:
                return record
        yield from run.pause()
        # Another client wrote the key meanwhile, and the next attempt has to exceed its stamp.
        (heads,) = yield from run.read([key], heads=True)
        highest = highest_stamp(heads.values(), votes.highest)
