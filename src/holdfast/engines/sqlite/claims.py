"""The queues in the SQLite file: admitting claims, removing the expired and the dead, and deciding on signals.

Claims are admitted in token order (see `core.turnstile`), so one number, ``frontier``, separates holders from waiters:
a claim is admitted if its token is at most that number.

Each token is above the file's ``last_token``, and replaces it. So the numbers between the two belong to nobody else.
They are the *spare tokens* of a shared claim, and are not stored.
"""

import sqlite3
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from ... import model
from ...contract import TOMBSTONE_S, UNRENEWED_SHARE
from ...core import turnstile as rule
from ...model import NEVER_S, ClaimStatus, Signal, State

CHECKED_AHEAD = 64
"""How many claims are read to find the processes that are ahead of one. If there are more claims, all clients of the
file are taken to be ahead, since those are usually far fewer.
"""
OLD_TOMBSTONES = 64
"""How many outdated tombstones are deleted with each new one. The others have no effect, and go with later ones."""

ATTACHED = "attached"
"""The kind of a signal that stays within this engine: a claim ahead of the receiver's waiters now belongs to another
process, which the receiver should watch. The key is that process's inbox, a space, and the turnstile's address.
"""

type Row = tuple[int, int]
"""The token and the weight of a claim."""

_STORED = """
SELECT capacity, announces, load, frontier, wanted,
    (SELECT ends FROM claim INDEXED BY claim_ends WHERE turnstile = ?1 ORDER BY ends LIMIT 1)
FROM turnstile WHERE address = ?1
"""
_NOTE_ADMISSIONS = """
INSERT OR REPLACE INTO admission SELECT token, ? FROM claim WHERE turnstile = ? AND token > ? AND token <= ?
"""
_RESIZABLE = f"{model.RESIZABLE}:"
_WAITING = "SELECT token, weight, id, inbox, ends, NULL FROM claim WHERE turnstile = ? AND token > ? ORDER BY token"
_WAITING_WITH_SIZES = """
SELECT token, weight, id, inbox, ends,
    (SELECT capacity FROM size WHERE size.turnstile = claim.turnstile AND size.token = claim.token)
FROM claim WHERE turnstile = ? AND token > ? ORDER BY token
"""


class StoredTurnstile(NamedTuple):
    """A row of the table ``turnstile``."""

    # The claims of a semaphore may differ in capacity. This is the first waiter's, or else the newest holder's.
    capacity: int
    # 1 if every change of the queue is signaled, else 0.
    announces: int
    load: int  # the weight of all admitted claims
    frontier: int
    # The token of the last holder that was signaled WANTED. Each holder is signaled only once.
    wanted: int


class _Admission(NamedTuple):
    """What follows for the waiters of a queue once some claims have gone."""

    stored: StoredTurnstile
    """The turnstile's row with its new capacity, load and frontier."""
    admitted: list[tuple[str, str]]
    """The inbox and the id of each waiter that now fits."""
    dead: list[int]
    """The tokens of the waiters that were passed over, because their processes have ended."""
    blocked: tuple[str, str, float] | None
    """The inbox, the id and the lease's end of the first live waiter that does not fit."""


class ClaimsTransaction:
    """A transaction that changes queues."""

    def __init__(
        self,
        db: sqlite3.Connection,
        *,
        prefix: str,
        inbox: str,
        now: float,
        tokens_us: Callable[[], float],
        check_alive: Callable[[str], bool],
        clients: Callable[[], list[str]],
    ) -> None:
        self.db = db
        self.prefix = prefix
        self.inbox = inbox
        self.now = now
        self.tokens_us = tokens_us
        self.check_alive = check_alive
        self.clients = clients
        self._all_others: list[str] | None = None
        self.alive: dict[str, bool] = {"": True, inbox: True}
        # The signals to send after the commit, by inbox.
        self.outbox: dict[str, list[Signal]] = {}
        # Which processes to watch for crashes after the commit. None ends a watch.
        self.watches: list[tuple[str, Signal, list[str] | None]] = []

    def _sweep(self, address: str) -> StoredTurnstile | None:
        """Remove the expired claims, and admit the next. Return the new row, or None if the queue is empty."""
        row = self.db.execute(_STORED, (address,)).fetchone()
        if row is None:
            return None
        stored = StoredTurnstile(*row[:5])
        first_ends = row[5]
        if first_ends is None or first_ends > self.now:
            return stored
        expired: list[Row] = self.db.execute(
            "SELECT token, weight FROM claim INDEXED BY claim_ends WHERE turnstile = ? AND ends <= ?",
            (address, self.now),
        ).fetchall()
        return self._remove(address, stored, expired)

    def _remove(self, address: str, stored: StoredTurnstile, rows: Sequence[Row]) -> StoredTurnstile | None:
        """Delete the claims ``rows``, and admit the next. Return the new row, or None if the queue is empty."""
        db = self.db
        resizable = self._is_resizable(address)
        load = stored.load
        for token, weight in rows:
            db.execute("DELETE FROM claim WHERE turnstile = ? AND token = ?", (address, token))
            if token <= stored.frontier:
                load -= weight
            elif resizable:
                db.execute("DELETE FROM size WHERE turnstile = ? AND token = ?", (address, token))

        after, admitted, dead, blocked = self._find_admitted(address, stored, load, resizable=resizable)
        if admitted:
            db.execute(_NOTE_ADMISSIONS, (self.now, address, stored.frontier, after.frontier))
        for token in dead:
            db.execute("DELETE FROM claim WHERE turnstile = ? AND token = ?", (address, token))
            db.execute("DELETE FROM size WHERE turnstile = ? AND token = ?", (address, token))

        for inbox, claim_id in admitted:
            if blocked:
                self._signal(inbox, Signal(model.WANTED, claim_id))
            self._signal(inbox, Signal(model.ADMITTED, claim_id))
        if blocked and (rows or dead or admitted):  # otherwise each renewal would cause the next one
            self._signal_check(address, after.frontier, *blocked)
        self._signal_changed(address, after)

        if resizable:
            db.execute("DELETE FROM size WHERE turnstile = ? AND token <= ?", (address, after.frontier))
        # Members of a group weigh nothing, so a load of 0 does not prove that the queue is empty.
        if blocked or admitted or after.load > 0 or self._has_claims(address):
            return self._update(address, after)
        db.execute("DELETE FROM turnstile WHERE address = ?", (address,))
        if resizable:
            db.execute("DELETE FROM size WHERE turnstile = ?", (address,))
        return None

    def _find_admitted(self, address: str, stored: StoredTurnstile, load: int, *, resizable: bool) -> _Admission:
        """Go through the waiters in order, for as long as they fit beside holders of this ``load``. Write nothing."""
        capacity = stored.capacity
        frontier = stored.frontier
        admitted: list[tuple[str, str]] = []
        dead: list[int] = []
        blocked: tuple[str, str, float] | None = None
        waiting = self.db.execute(_WAITING_WITH_SIZES if resizable else _WAITING, (address, frontier))
        for token, weight, claim_id, inbox, ends, size in waiting:
            if not self._is_alive(inbox):
                # A dead waiter is neither admitted, nor does it keep out those behind it until its lease ends.
                dead.append(token)
                continue
            if resizable:
                capacity = size or capacity
            if load + weight > capacity:
                blocked = inbox, claim_id, ends
                break
            load += weight
            frontier = token
            admitted.append((inbox, claim_id))
        waiting.close()
        wanted = frontier if blocked else stored.wanted
        after = StoredTurnstile(capacity, stored.announces, load=load, frontier=frontier, wanted=wanted)
        return _Admission(after, admitted, dead, blocked)

    def _is_resizable(self, address: str) -> bool:
        return address.startswith(_RESIZABLE, self._prefix_length(address))

    def _prefix_length(self, address: str) -> int:
        """Return the length of the namespace's prefix in an address. A dead process is removed from all namespaces."""
        if address.startswith(self.prefix):
            return len(self.prefix)
        digits = address.partition(":")[0]
        return len(digits) + int(digits) + 2

    def _add_size(self, address: str, stored: StoredTurnstile, token: int, capacity: int) -> StoredTurnstile:
        """Record a waiter's capacity, which takes effect once it is the first waiter. Return the new row."""
        self.db.execute("INSERT INTO size VALUES (?, ?, ?)", (address, token, capacity))
        if capacity == stored.capacity or self._first_waiting(address, stored) != token:
            return stored
        return self._update(address, stored._replace(capacity=capacity))

    def _latest_capacity(self, address: str, stored: StoredTurnstile) -> int:
        newest = "SELECT capacity FROM size WHERE turnstile = ? AND token > ? ORDER BY token DESC LIMIT 1"
        row = self.db.execute(newest, (address, stored.frontier)).fetchone() if self._is_resizable(address) else None
        return stored.capacity if row is None else row[0]

    def _has_claims(self, address: str) -> bool:
        return self.db.execute("SELECT 1 FROM claim WHERE turnstile = ? LIMIT 1", (address,)).fetchone() is not None

    def _fits(self, address: str, stored: StoredTurnstile, weight: int, capacity: int) -> bool:
        return stored.load + weight <= capacity and not self._first_waiting(address, stored)

    def _first_waiting(self, address: str, stored: StoredTurnstile) -> int:
        row = self.db.execute(
            "SELECT token FROM claim WHERE turnstile = ? AND token > ? ORDER BY token LIMIT 1",
            (address, stored.frontier),
        ).fetchone()
        return 0 if row is None else row[0]

    def _status(self, address: str, stored: StoredTurnstile, token: int, claim_id: str) -> ClaimStatus:
        if token <= stored.frontier:
            self.watches.append((address, Signal(model.NUDGE, claim_id), None))
            is_wanted = token <= stored.wanted or self._first_waiting(address, stored) > 0
            return ClaimStatus(State.ADMITTED, token, is_wanted)
        self.watches.append((address, Signal(model.NUDGE, claim_id), self._processes_ahead(address, token)))
        return ClaimStatus(State.WAITING, token, check_in_s=self._check_at(address, stored, token) - self.now)

    def _check_at(self, address: str, stored: StoredTurnstile, token: int) -> float:
        """Return when a waiter with n others ahead should ask again: when the nearest expires, or n + 1 holders have.

        Far back in the queue the holders are left out. The signal CHECK tells the waiter when they matter.
        """
        ahead: list[tuple[float]] = self.db.execute(
            "SELECT ends FROM claim WHERE turnstile = ? AND token > ? AND token < ? ORDER BY token DESC LIMIT ?",
            (address, stored.frontier, token, CHECKED_AHEAD),
        ).fetchall()
        ends = ahead[:1]
        if len(ahead) < CHECKED_AHEAD:
            ends += self._holder_end(address, stored, len(ahead))
        return min(ends, default=(NEVER_S,))[0]

    def _holder_end(self, address: str, stored: StoredTurnstile, rank: int) -> list[tuple[float]]:
        """Return the row with the end of a holder's lease, if there is one. ``rank`` 0 is the first to end."""
        # A + rules out a column's index. A few holders are sorted, since the index of ends has all waiters too.
        has_many = stored.load > CHECKED_AHEAD and self._is_resizable(address)
        holders = "+token <= ? ORDER BY ends" if has_many else "token <= ? ORDER BY +ends"
        nth = f"SELECT ends FROM claim WHERE turnstile = ? AND {holders} LIMIT 1 OFFSET ?"
        return self.db.execute(nth, (address, stored.frontier, rank)).fetchall()

    def _is_alive(self, inbox: str) -> bool:
        # One answer serves the whole transaction: the dead stay dead, and an outdated True only makes a claim wait.
        known = self.alive.get(inbox)
        if known is None:
            known = self.alive[inbox] = self.check_alive(inbox)
        return known

    def _processes_in(self, address: str) -> list[str]:
        """Return the other processes that have a claim in a turnstile."""
        return self._others(self.db.execute("SELECT DISTINCT inbox FROM claim WHERE turnstile = ?", (address,)))

    def _processes_ahead(self, address: str, token: int) -> list[str]:
        """Return the other processes that have a claim with a lower token, and in a long queue perhaps more."""
        rows = self.db.execute(
            "SELECT inbox FROM claim WHERE turnstile = ? AND token < ? ORDER BY token LIMIT ?",
            (address, token, CHECKED_AHEAD + 1),
        ).fetchall()
        if len(rows) <= CHECKED_AHEAD:
            return self._others(dict.fromkeys(rows))
        if self._all_others is None:
            self._all_others = [inbox for inbox in self.clients() if inbox != self.inbox]
        return self._all_others

    def _others(self, rows: Iterable[tuple[str]]) -> list[str]:
        return [inbox for (inbox,) in rows if inbox and inbox != self.inbox]

    def _remove_dead_blockers(self, address: str, stored: StoredTurnstile) -> StoredTurnstile | None:
        """Remove the dead among the holders and the first waiter. Only those can keep another claim out."""
        last = self._first_waiting(address, stored) or stored.frontier
        return self._remove_dead(address, stored, self._processes_ahead(address, last + 1))

    def _remove_dead(self, address: str, stored: StoredTurnstile, inboxes: Iterable[str]) -> StoredTurnstile | None:
        rows: list[Row] = []
        for inbox in inboxes:
            if not self._is_alive(inbox):
                rows += self.db.execute(
                    "SELECT token, weight FROM claim WHERE turnstile = ? AND inbox = ?", (address, inbox)
                ).fetchall()
        return self._remove(address, stored, rows) if rows else stored

    def _signal_wanted(self, address: str, stored: StoredTurnstile) -> StoredTurnstile:
        """Signal WANTED to the holders that have not been told yet. Return the new row."""
        if stored.wanted >= stored.frontier:
            return stored
        for claim_id, inbox in self.db.execute(
            "SELECT id, inbox FROM claim WHERE turnstile = ? AND token > ? AND token <= ?",
            (address, stored.wanted, stored.frontier),
        ):
            self._signal(inbox, Signal(model.WANTED, claim_id))
        return self._update(address, stored._replace(wanted=stored.frontier))

    def _signal_check(self, address: str, frontier: int, inbox: str, claim_id: str, ends: float) -> None:
        """Tell the first waiter to ask again, if a holder's lease may end before the waiter's next renewal."""
        # The waiter's TTL is not stored. What is left of it gives a time that is no earlier than that renewal.
        renewed_by = ends - (ends - self.now) * UNRENEWED_SHARE
        sooner = "SELECT 1 FROM claim INDEXED BY claim_ends WHERE turnstile = ? AND ends < ? AND token <= ? LIMIT 1"
        if self.db.execute(sooner, (address, renewed_by, frontier)).fetchone():
            self._signal(inbox, Signal(model.CHECK, claim_id))

    def _signal_attached(self, address: str, stored: StoredTurnstile, inbox: str) -> None:
        """Tell the processes that wait at a turnstile that one of its claims now belongs to the process ``inbox``."""
        waiting = "SELECT DISTINCT inbox FROM claim WHERE turnstile = ? AND token > ? AND inbox != ?"
        for (other,) in self.db.execute(waiting, (address, stored.frontier, inbox)):
            self._signal(other, Signal(ATTACHED, f"{inbox} {address}"))

    def _signal_changed(self, address: str, stored: StoredTurnstile) -> None:
        if stored.announces:
            signal = Signal(model.CHANGED, address[self._prefix_length(address) :])
            for (inbox,) in self.db.execute("SELECT inbox FROM watch WHERE turnstile = ?", (address,)):
                self._signal(inbox, signal)

    def _signal(self, inbox: str, signal: Signal) -> None:
        if inbox:
            self.outbox.setdefault(inbox, []).append(signal)

    def _update(self, address: str, stored: StoredTurnstile) -> StoredTurnstile:
        self.db.execute(
            "UPDATE turnstile SET capacity = ?, load = ?, frontier = ?, wanted = ? WHERE address = ?",
            (stored.capacity, stored.load, stored.frontier, stored.wanted, address),
        )
        return stored

    def _next_token(self, last: int) -> int:
        token = rule.next_token(last, self.tokens_us())
        self.db.execute("UPDATE meta SET last_token = ?", (token,))
        return token

    def _tombstone(self, address: str, claim_id: str) -> bool | None:
        """Return whether the claim was in the queue when it left, or None if it has no tombstone."""
        row = self.db.execute(
            "SELECT was_there FROM tombstone WHERE turnstile = ? AND id = ? AND until > ?",
            (address, claim_id, self.now),
        ).fetchone()
        return None if row is None else bool(row[0])

    def _add_tombstone(self, address: str, claim_id: str, *, was_there: bool) -> None:
        outdated = "SELECT turnstile, id FROM tombstone WHERE until <= ? LIMIT ?"
        old = self.db.execute(outdated, (self.now, OLD_TOMBSTONES)).fetchall()
        self.db.executemany("DELETE FROM tombstone WHERE turnstile = ? AND id = ?", old)
        self.db.execute(
            "INSERT OR REPLACE INTO tombstone VALUES (?, ?, ?, ?)",
            (address, claim_id, self.now + TOMBSTONE_S, was_there),
        )
