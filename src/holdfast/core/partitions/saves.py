"""Publishes when each member last saved a checkpoint, and how many of its saves were refused. Only operators read this.

The cell ``savestats:NAME`` has an entry for each member, under the member's id. It has a lock of its own, which nobody
watches. The assignment's cell would not do: each use of its lock wakes all members.

A report takes four requests, so members publish in the background, and only after a change. ``holdfast status``
therefore lags by a few seconds, and by more in a large set (see `intervals`). Metrics have no such lag.
"""

import base64
import json
import struct
import zlib
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ... import model
from ..._util.messages import get_logger
from ...errors import HoldfastError
from ...hooks.event import save_counter
from ...model import Change, Signal, Turnstile
from .. import cell as cells
from ..locks.lease import try_acquire
from ..session import Session
from . import intervals
from .assigner import Assigner
from .membership import Membership

log = get_logger("holdfast.partitions")

DELETIONS_AT_ONCE = 32
"""The most entries that one write deletes, since some engines limit the size of a transaction."""


def saves_turnstile(name: str) -> Turnstile:
    """Return the lock that guards the reports of the set ``name``. Their cell has the same address."""
    return Turnstile("savestats", name, 1)


class SaveReport(NamedTuple):
    """What one member has published.

    ``saved_at`` is in seconds since 1970 by the member's clock, or None if it has saved nothing. In a recovery delay,
    ``given`` has a checksum of the id of each claim under which it owns a partition. Otherwise it is None.
    """

    saved_at: float | None
    refused: int
    given: frozenset[int] | None = None

    def confirms(self, claim_id: str) -> bool:
        """Return whether this admitted claim on a partition is not held back."""
        return self.given is None or _checksum(claim_id) in self.given

    def dump(self) -> bytes:
        fields: dict[str, object] = {"saved_at": self.saved_at, "refused": self.refused}
        if self.given is not None:
            packed = struct.pack(f"<{len(self.given)}I", *sorted(self.given))
            fields["given"] = base64.b64encode(packed).decode()
        return json.dumps(fields).encode()

    @staticmethod
    def load(data: bytes) -> SaveReport | None:
        """Decode a report, without any fields that a later release has added. Return None if it is unreadable."""
        try:
            fields = json.loads(data)
            saved_at = None if fields["saved_at"] is None else float(fields["saved_at"])
            given = None
            if "given" in fields:
                given = frozenset(number for (number,) in struct.iter_unpack("<I", base64.b64decode(fields["given"])))
            return SaveReport(saved_at, int(fields["refused"]), given)
        except ValueError, TypeError, LookupError, OverflowError, struct.error:
            return None


def _checksum(claim_id: str) -> int:
    return zlib.crc32(claim_id.encode())


class SaveReporter:
    """Counts one member's saves, and publishes its `SaveReport` whenever that has changed.

    It has a loop of its own, so that a slow request delays no hand-over. ``owned_ids`` returns the ids of the claims
    under which the member owns partitions.
    """

    def __init__(
        self,
        session: Session,
        group: Turnstile,
        membership: Membership,
        assigner: Assigner,
        owned_ids: Callable[[], Iterable[str]],
    ) -> None:
        self._session = session
        self._group = group
        self._lock = saves_turnstile(group.name)
        self._membership = membership
        self._assigner = assigner
        self._owned_ids = owned_ids
        self._tell_hooks = save_counter(session.hooks, session.engine.capabilities.engine, group)
        self._mailbox = session.runtime.mailbox()
        self._is_stopped = False
        self._saved_at: float | None = None
        self._refused = 0
        self._published: SaveReport | None = None
        # The member's id and the assignment's epoch when it last deleted the entries of former members.
        self._swept_for = "", 0

    def note_saved(self) -> None:
        self._saved_at = self._session.runtime.wall()
        self._tell_hooks(False)

    def note_refused(self) -> None:
        with self._session.mutex:  # each partition may have its own thread
            self._refused += 1
        self._tell_hooks(True)

    def stop(self) -> None:
        """Have `run` return, without waiting for it."""
        self._is_stopped = True
        self._mailbox.post(Signal(model.NUDGE))

    async def run(self) -> None:
        """Publish at intervals, until `stop` is called or the client closes."""
        runtime = self._session.runtime
        was_busy = False
        while True:
            if was_busy:
                pause_s = intervals.save_retry_s(self._assigner.rank, runtime.random())
            else:
                pause_s = intervals.save_report_s(self._assigner.members, runtime.random())
            await runtime.wait_signal(self._mailbox, runtime.now() + pause_s)
            if self._is_stopped or self._session.lifecycle.closing:
                return
            try:
                was_busy = not await self._publish_if_changed()
            except HoldfastError as error:
                was_busy = False
                log.debug("cannot publish the saves in the partition set %s: %s", self._group.name, error)

    async def _publish_if_changed(self) -> bool:
        """Publish what is new. Return False if another member has the lock."""
        member_id = self._membership.id
        if self._membership.is_lost:
            return True
        # Each new member sweeps once, so entries cannot pile up even if the oldest member runs a release without
        # reports. The oldest also sweeps after each new assignment, which follows each departure.
        sweep_for = member_id, self._assigner.known.epoch if self._assigner.rank == 0 else 0
        must_sweep = sweep_for != self._swept_for
        report = self._report()
        if report == self._published and not must_sweep:
            return True
        if not await self._write(Change(member_id, report.dump()), sweeps=must_sweep):
            return False
        self._published = report
        self._swept_for = sweep_for
        return True

    def _report(self) -> SaveReport:
        is_delayed = self._session.continuity.recovery_delay() is not None
        given = frozenset(map(_checksum, self._owned_ids())) if is_delayed else None
        return SaveReport(self._saved_at, self._refused, given)

    async def _write(self, own_entry: Change, *, sweeps: bool) -> bool:
        """Write this member's entry. Return False if another member has the lock."""
        session = self._session
        # The cell's fence keeps two writers apart, so the lock need not wait for a recovery delay.
        claim_state = session.new_claim_state(self._lock, 1, self._assigner.lock_ttl_s, heeds_delay=False)
        claim_state.reporter = None  # this is no lease of the application, and must not show in its metrics
        if not await try_acquire(session, claim_state):
            return False
        try:
            claim_state.users.clear()  # a client that closes need not wait for this loop
            opening = await cells.open_cell(session, self._lock.address, claim_state)
            deletions = await self._deletions() if sweeps else []
            await cells.put(session, opening, None, [own_entry])
            for start in range(0, len(deletions), DELETIONS_AT_ONCE):
                await cells.put(session, opening, None, deletions[start : start + DELETIONS_AT_ONCE])
        finally:
            await session.release_quietly(claim_state)
        return True

    async def _deletions(self) -> list[Change]:
        """Return the changes that delete the entries of former members."""
        session = self._session
        # The entries are read first. Each writer had joined by then, so one that the later listing lacks has gone.
        stored = await cells.read(session, self._lock.address, None, with_value=False)
        if stored.entries.keys() <= {self._membership.id}:
            return []
        listed = await session.call(session.engine.look(self._group))
        former = stored.entries.keys() - {claim.id for claim in listed.claims}
        return [Change(member_id, None) for member_id in sorted(former)]
