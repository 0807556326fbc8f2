"""The operations of one client on the queues of locks, as generators that yield calls of the store. No I/O."""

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

T = TypeVar("T")

REST_S = 1.0
"""After this time, a queue that is still empty may be deleted, if the store has a clock."""

REST_WITHOUT_CLOCK_S = 3600.0
"""The same for stores without a clock. Later tokens come from the clients' clocks, which may differ by this much."""


class DocumentClient:
    """One client of a document store. Its methods work on the queues of locks, and `cells` on stored values."""

    def __init__(self, environment: Environment, namespace: str, inbox: str, nudge: Callable[[float], None]) -> None:
        self.inbox = inbox
        self.news = News(environment.clock, environment.random, woken=environment.waits, nudge=nudge)
        self._clock = environment.clock
        self._namespace = namespace
        self._documents = Documents(environment, inbox)
        self._queues = QueueCache(environment.clock)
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
        """Update a lock's queue in the document store: apply the function ``operate`` to the queue, save the change,
        and return what ``operate`` returned.

        ``turnstile`` identifies the lock, and ``until`` is the deadline.
        """
        # `told` is a function that extracts the statuses of this client's lock requests, by id, from the result of
        # `operate`. The queue is then watched for changes to those requests. If `marks` is true, the time at which this
        # machine first saw each lease is stored with the queue, so that later callers can tell when the lease expires.
        # Set `is_urgent` if other clients are waiting for this change.
        yield from self._documents.prepare(until)
        key = self._key(turnstile)

        timed: QueueState | None = None  # the queue's state just before the store's clock was last read, if it was

        def decide(state: QueueState | None, may_be_done: bool) -> Outcome[QueueState | None, tuple[T] | None]:
            before = state or QueueState(None)
            moment = self._documents.timing.moment()
            change = QueueChange(before.queue, turnstile, moment, before.last_token, before.tombstones)
            reply = operate(change, may_be_done)
            is_first_token = change.last_token and not before.last_token
            if is_first_token and self._documents.has_clock and (state is None or state is not timed):
                # A document's first fencing token is derived from the store's clock, and must exceed all tokens from
                # earlier, deleted documents of this lock. So only create an empty document for now. The caller then
                # reads the clock and tries again.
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
                raise Unavailable(
                    f"timed out while creating the document that holds the queue of {turnstile.address} in the "
                    "document store"
                )
            known, reads = self._queues.get(key), False
            timed = None if known is None else known.state
            yield from self._documents.read_clock(until)
        (reply,) = done
        if told is not None:
            queue = self._queues.queue(key)
            self.news.add(turnstile, told(reply), queue)
            if self._queues.queue(key) is not queue:
                # `news` turns changes of the lock's queue into notifications for this client. It missed a change that
                # another thread made to the cached queue during the call of `add`, so give it the current queue.
                self.news.observe(turnstile, self._queues.queue(key))
        return reply

    def _keep_queue(self, key: str, turnstile: Turnstile, known: Known[QueueState]) -> None:
        """Cache the latest known state of a lock's queue, and notify this client's waiters and
        watchers of any changes in it.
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
        """Return one page of a listing of all lock queues, and the cursor for the next page.

        ``after`` is the cursor: the key of the last document on the previous page. At most ``most`` documents are read.
        """
        # The returned cursor is the empty string if this is the last page.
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
        """Notify this client from now on whenever a client joins or leaves a queue."""
        yield from self._documents.prepare(until)
        yield from self.look(turnstile, until)
        self.news.watch(turnstile, self._queues.queue(self._key(turnstile)))

    def look(self, turnstile: Turnstile, until: float) -> Steps[None]:
        """Read the current holders and waiters of the lock ``turnstile`` from the document store, and notify this
        client if they have changed. ``until`` is the deadline for the read.
        """
        key = self._key(turnstile)
        known = yield from self._documents.read(QUEUE, key, turnstile.address, self._queues.get(key), until)
        self._keep_queue(key, turnstile, known)

    def receive(self, turnstile: Turnstile, found: Document) -> None:
        """Update the cached queue of a lock from the document ``found``, which a watch on the store has delivered."""
        key, now = self._key(turnstile), self._clock()
        before = self._queues.get(key)
        known = from_text(
            QUEUE, turnstile.address, found.text, found.version, self._queues.state(key), self._documents.timing
        )
        if before is None or before.version is None or known.writes > before.writes:
            # Update the cached queue only if the document that was received is newer.
            self._keep_queue(key, turnstile, known._replace(asked_at=now, answered_at=now))

    def rest_at(self) -> float:
        """Return the time at which the stored document of an unused lock is next due to be deleted by `clear_away`."""
        rest_s = REST_S if self._documents.has_clock else REST_WITHOUT_CLOCK_S
        return self._queues.empty_since() + rest_s

    def clear_away(self, until: float) -> Steps[None]:
        """Delete the stored document of one lock queue that became empty when this client left it.

        The document is kept if another client has used the queue since.
        """
        key = self._queues.pop_empty()
        if key is None:
            return
        known, moment = self._queues.get(key), self._documents.timing.moment()
        if known is None or known.state is None or known.state.queue is not None:
            return
        if any(one.until > moment.now for one in known.state.tombstones.values()):
            return
        # Deleting the queue's document discards its last fencing token, and the next token is then derived from
        # the current time. So that tokens never decrease, delete the document only when every clock is certain
        # to be past the last token.
        if self._documents.has_clock:
            passed_us = moment.now * 1e6
        else:
            passed_us = moment.token_us - REST_WITHOUT_CLOCK_S * 1e6
        if known.state.last_token < passed_us:
            yield from self._documents.ask(until, "delete", key, known.version)
            self._queues.forget(key)
