"""Reads and updates the queues of locks in a document store, such as a DynamoDB table, for one client.

The operations are generators. They yield requests to the store, and their caller does the I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar

from ...errors import Unavailable
from ...model import ClaimStatus, Listed, Turnstile
from ..common.queue_change import QueueChange
from .cells import Cells
from .contents import QUEUE, Known, QueueState, from_text, name_in
from .documents import Documents, Environment, Outcome
from .names import LAYOUT_KEY, key_of, space
from .news import News
from .queue_cache import QueueCache
from .steps import Steps
from .store import Document
from .write_turns import WriteTurns

T = TypeVar("T")

REST_S = 1.0
"""How many seconds a lock's queue must stay empty before it is deleted from the database. This applies to databases
that can report the time; for others, see `REST_WITHOUT_CLOCK_S`.
"""

REST_WITHOUT_CLOCK_S = 3600.0
"""How many seconds a lock's queue must stay empty before it is deleted, if the database cannot report the time.

Fencing tokens are then timestamps from the clients' clocks, and must always rise. Deleting the queue discards the last
token. The next token is still higher, provided that the clocks differ by less than this time.
"""


class DocumentClient:
    """One client's operations on the locks that are kept in a document store.

    Its methods read and update each lock's queue of holders and waiters. The attribute ``cells`` has the operations on
    values that those locks protect.
    """

    def __init__(self, environment: Environment, namespace: str, inbox: str, nudge: Callable[[float], None]) -> None:
        self.inbox = inbox
        self.news = News(environment.clock, environment.random, woken=environment.waits, nudge=nudge)
        self._clock = environment.clock
        self._namespace = namespace
        self._documents = Documents(environment, inbox)
        self._queues = QueueCache(environment.clock)
        self.turns = WriteTurns(environment.clock)
        self.cells = Cells(self._documents, namespace, environment.clock)

    def change_queue(
        self,
        turnstile: Turnstile,
        operate: Callable[[QueueChange, bool], T],
        until: float,
        *,
        told: Callable[[T], Mapping[str, ClaimStatus]] | None = None,
        marks: bool = False,
        is_urgent: bool = False,
    ) -> Steps[T]:
        """Call ``operate`` on the queue of the lock ``turnstile``, save the queue, and return the call's result.
        ``until`` is the deadline.

        - ``told`` picks this client's lock requests out of that result. They are then watched for changes.
        - ``marks=True`` saves when each lease was first seen, even if nothing else changed. Without a database clock,
          expiry is counted from then.
        - ``is_urgent=True`` means that other clients are waiting for this change.
        """
        yield from self._documents.prepare(until)
        key = self._key(turnstile)

        # Fencing tokens are timestamps, so a lock's first token needs an up-to-date reading of the database's clock.
        # `timed` is a snapshot of the lock from just before our last reading. If the lock has not changed since, nobody
        # has received a later token.
        timed: QueueState | None = None

        def decide(state: QueueState | None, may_be_done: bool) -> Outcome[QueueState | None, tuple[T] | None]:
            before = state or QueueState(None)
            moment = self._documents.timing.moment()
            change = QueueChange(before.queue, turnstile, moment, before.last_token, before.tombstones)
            reply = operate(change, may_be_done)
            is_first_token = change.last_token and not before.last_token
            if is_first_token and self._documents.has_clock and (state is None or state is not timed):
                # This would be the lock's first fencing token. Tokens are timestamps, and our reading of the database's
                # clock may be old, making the token too low. So save only an empty queue for now. The result None tells
                # the loop below to read the clock and retry.
                return Outcome(before, None)
            if not change.changed and not (marks and self._lacks_marks(before)):
                return Outcome(state, (reply,))
            after = QueueState(change.after, change.last_token, change.tombstones)
            return Outcome(after, (reply,), change.signals)

        def keep(known: Known[QueueState]) -> None:
            self._keep_queue(key, turnstile, known)

        known = self._queues.get(key)
        reads = known is not None and self._is_outdated(known)
        if reads:
            known = yield from self._documents.read(QUEUE, key, turnstile.address, known, until)
            keep(known)
        while True:
            done = yield from self._documents.change(
                QUEUE, key, turnstile.address, known, decide, keep, until, is_newest=reads, is_urgent=is_urgent
            )
            if done is not None:
                break
            if self._clock() >= until:
                raise Unavailable(f"timed out while creating the queue of {turnstile.address} in the database")
            known, reads = self._queues.get(key), False
            timed = None if known is None else known.state
            yield from self._documents.read_clock(until)
        (reply,) = done
        if told is not None:
            queue = self._queues.queue(key)
            self.news.add(turnstile, told(reply), queue)
            if self._queues.queue(key) is not queue:
                # Another thread has just changed the lock's cached queue. Check the new queue too, or this client could
                # miss a notification such as "lock granted".
                self.news.observe(turnstile, self._queues.queue(key))
        return reply

    def _keep_queue(self, key: str, turnstile: Turnstile, known: Known[QueueState]) -> None:
        """Cache the latest state of a lock's queue. If it has changed, notify the threads and tasks of this client that
        are waiting for the change.
        """
        self.news.least_s = max(0.001, 2 * self._documents.request_s)
        self.news.observe(turnstile, self._queues.keep(key, known))

    def _key(self, turnstile: Turnstile) -> str:
        return key_of("queue", self._namespace, turnstile.address)

    def _is_outdated(self, known: Known[QueueState]) -> bool:
        """Return whether ``known``, this client's cached copy of a lock's queue, is probably out of date because other
        clients have changed the queue.
        """
        queue = None if known.state is None else known.state.queue
        if queue is None or all(entry.claim.inbox == self.inbox for entry in queue.claims.values()):
            return False
        if self.news.is_followed(queue.turnstile):
            return False
        return not known.is_own or self._clock() - known.answered_at > 2 * self._documents.request_s

    def _lacks_marks(self, state: QueueState) -> bool:
        entries = () if state.queue is None else state.queue.claims.values()
        return any(self._documents.timing.first_seen(entry) != entry.first_seen for entry in entries)

    def page(self, after: str, most: int, until: float) -> Steps[tuple[list[Listed], str]]:
        """List the locks that are in use, one page at a time. Return the page and the cursor for the next one.

        ``after`` is the cursor returned with the previous page. ``most`` is the maximum number of locks to read.
        ``until`` is the deadline. An empty cursor in the result means that there are no more pages.
        """
        yield from self._documents.prepare(until)
        prefix = f"queue.{space(self._namespace)}."
        keys: Sequence[str] = yield from self._documents.ask(until, "list", prefix, after)
        found: list[Listed] = []
        for key in keys[:most]:
            document: Document | None = yield from self._documents.ask(until, "read", key)
            if document is None:
                continue
            name = name_in(document.text)
            known = from_text(
                QUEUE, name, document.text, document.version, self._queues.state(key), self._documents.timing
            )
            if known.state is None or known.state.queue is None:
                continue
            turnstile = known.state.queue.turnstile
            listed = QueueChange(known.state.queue, turnstile, self._documents.timing.moment()).count()
            if listed.admitted + listed.waiting:
                found.append(listed)
        return found, keys[:most][-1] if keys else ""

    def ping(self, until: float) -> Steps[None]:
        """Send a request that changes nothing, to test the connection."""
        yield from self._documents.prepare(until)
        yield from self._documents.ask(until, "read", LAYOUT_KEY)

    def watch(self, turnstile: Turnstile, until: float) -> Steps[None]:
        """Subscribe to notifications about anyone joining or leaving the queue of a lock.

        ``turnstile`` identifies the lock. ``until`` is the deadline for the first read of its queue.
        """
        yield from self._documents.prepare(until)
        yield from self.look(turnstile, until)
        self.news.watch(turnstile, self._queues.queue(self._key(turnstile)))

    def look(self, turnstile: Turnstile, until: float) -> Steps[None]:
        """Poll a lock once: read its holders and waiters from the store, and generate notifications for any changes.

        ``turnstile`` identifies the lock, and ``until`` is the deadline.
        """
        key = self._key(turnstile)
        known = yield from self._documents.read(QUEUE, key, turnstile.address, self._queues.get(key), until)
        self._keep_queue(key, turnstile, known)

    def receive(self, turnstile: Turnstile, found: Document) -> None:
        """Update this client's cached copy of a lock's queue, after the database has pushed a change.

        ``turnstile`` identifies the lock. ``found`` is the database record that was pushed, with the queue as JSON.
        """
        key, now = self._key(turnstile), self._clock()
        before = self._queues.get(key)
        known = from_text(
            QUEUE, turnstile.address, found.text, found.version, self._queues.state(key), self._documents.timing
        )
        if before is None or before.version is None or known.writes > before.writes:
            # Change events from the database can arrive late. Do not let an old event overwrite a newer
            # cached copy of the lock's queue.
            self._keep_queue(key, turnstile, known._replace(asked_at=now, answered_at=now))

    def next_cleanup_at(self) -> float:
        """Return when `clear_away` should next be called to delete an empty lock queue from the store.

        A queue is deleted only after it has been empty for a while.
        """
        rest_s = REST_S if self._documents.has_clock else REST_WITHOUT_CLOCK_S
        return self._queues.empty_since() + rest_s

    def clear_away(self, until: float) -> Steps[None]:
        """Delete one unused lock's record from the database, giving up at the time ``until``.

        Pick the lock that has been idle longest, as far as this client knows. Keep its record if another
        client has changed it meanwhile.
        """
        key = self._queues.pop_empty()
        if key is None:
            return
        known, moment = self._queues.get(key), self._documents.timing.moment()
        if known is None or known.state is None or known.state.queue is not None:
            return
        if any(one.until > moment.now for one in known.state.tombstones.values()):
            return
        # Deleting a lock's record discards its last fencing token. The next token will then be the current time in
        # microseconds. Tokens must rise, so delete the record only once the clock is safely past the last token.
        if self._documents.has_clock:
            passed_us = moment.now * 1e6
        else:
            passed_us = moment.token_us - REST_WITHOUT_CLOCK_S * 1e6
        if known.state.last_token < passed_us:
            yield from self._documents.ask(until, "delete", key, known.version)
            self._queues.forget(key)
