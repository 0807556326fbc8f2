"""The operations of one client on documents, as generators that yield calls of the store. They do no I/O themselves.

Every operation reads a document, decides what the next one is, and writes that if nobody else wrote meanwhile.
Otherwise it begins again. So the same text runs in threads, on an event loop and in the simulator.

A write whose reply was lost may have been executed, and a client library may have sent it twice. Then it looks like the
write of another client. So each write has a new id, and the document contains those of the last writes.
"""

from __future__ import annotations

import contextlib
import functools
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

from ...errors import Misuse, OutcomeUnknown, Unavailable
from ...model import NEVER_S, CellReply, ClaimStatus, Listed, Signal, Turnstile
from ..common.queue_change import ClaimQueue, QueueChange
from .bells import ring
from .contents import CELL, QUEUE, RECENT, CellState, Format, Known, QueueState, from_text, name_in, to_text
from .first_use import check_store
from .names import LAYOUT_KEY, key_of, space
from .news import News
from .steps import Call, Pause, Steps
from .store import Document, Throttled
from .timing import ObservedTime, StoreClock, Timing

S = TypeVar("S")
T = TypeVar("T")


QUEUES_KEPT = 4096
CELLS_KEPT = 64
"""How many documents a client remembers, the last used ones. To forget one costs a request, and never a lease."""

CELL_KNOWN_S = 1.0
"""For how long a client writes a cell without reading it first.

If a write is refused, and many others came since the last read, the client cannot rule out that its own is among them.
"""

MOST_PAUSE_S = 0.5
"""The longest pause after several writes that others overtook."""

URGENT_ATTEMPTS = 4
"""How often a release is tried again without a pause. Those who want to enter let it pass."""

REST_S = 1.0
"""After this time, a queue that is still empty may be deleted, if the store has a clock."""

REST_WITHOUT_CLOCK_S = 3600.0
"""The same for stores without a clock. Later tokens come from the clients' clocks, which may differ by this much."""


class Outcome(NamedTuple, Generic[S, T]):
    """The result of applying an operation to a stored document, such as the queue of a lock.

    It holds the document's new content, the reply for the caller, and the notifications to send to clients.
    """

    # If the operation changed nothing, `state` is the same object that the operation received. The
    # document is then not written.

    state: S
    reply: T
    signals: Sequence[tuple[str | None, Signal]] = ()


class Environment(NamedTuple):
    """What a document store's client needs from its surroundings: clocks, random numbers and
    ids, and the store's limits.
    """

    clock: Callable[[], float]
    wall: Callable[[], float]
    random: Callable[[], float]
    machine: str
    """An id that only processes with the same clock share."""
    new_id: Callable[[], str]
    """Returns an id that no other write has."""
    most_bytes: int = 1_000_000
    write_every_s: float = 0.0
    waits: bool = False
    """Whether the store wakes clients by `DocumentStore.wait`, and nothing better."""


class DocumentClient:
    """One client's operations on the lock queues and stored values (cells) that are kept in a document store."""

    def __init__(self, environment: Environment, namespace: str, inbox: str, nudge: Callable[[float], None]) -> None:
        self.inbox = inbox
        self.news = News(environment.clock, environment.random, woken=environment.waits, nudge=nudge)
        self._environment = environment
        self._clock = environment.clock
        self._random = environment.random
        self._namespace = namespace
        self._timing: Timing = ObservedTime(environment.clock, environment.wall, environment.machine)
        self._queues: OrderedDict[str, Known[QueueState]] = OrderedDict()
        self._cells: OrderedDict[str, Known[CellState]] = OrderedDict()
        self._written_at: dict[str, float] = {}
        self._empty: OrderedDict[str, float] = OrderedDict()
        """The queues that this client left empty, and when."""
        self._is_ready = False
        self._request_s = 0.001

    # The following methods make the individual calls to the document store.

    def _ask(self, until: float, method: str, *args: Any) -> Steps[Any]:
        """Call ``method`` of the document store, and return its reply.

        If the store throttles the call, pause and retry, but not beyond the time ``until``.
        """
        while True:
            began = self._clock()
            reply = yield Call(method, args)
            if isinstance(reply, Throttled):
                pause_s = reply.pause_s * (1 + self._random() / 2)
                if self._clock() + pause_s >= until:
                    raise reply
                yield Pause(pause_s)
            elif isinstance(reply, Exception):
                raise reply
            else:
                if method == "read":
                    self._request_s += (self._clock() - began - self._request_s) / 8
                    self.news.least_s = max(0.001, 2 * self._request_s)
                return reply

    def _prepare(self, until: float) -> Steps[None]:
        """Prepare the document store for a request: check its data format on first use, and read its clock again when
        the last reading is stale.
        """
        if not self._is_ready:
            yield from check_store(functools.partial(self._ask, until), self._environment.new_id)
            if (yield from self._read_clock(until, StoreClock(self._clock))) is None:
                self._timing = ObservedTime(self._clock, self._environment.wall, self._environment.machine)
            self._is_ready = True
        elif self._timing.is_stale and isinstance(self._timing, StoreClock):
            yield from self._read_clock(until, self._timing)

    def _read_clock(self, until: float, clock: StoreClock) -> Steps[float | None]:
        sent = self._clock()
        told: float | None = yield from self._ask(until, "time")
        if told is not None:
            clock.set(told, sent)
            self._timing = clock
        return told

    # The following methods read and write single documents.

    def _read(self, form: Format[S], key: str, name: str, known: Known[S] | None, until: float) -> Steps[Known[S]]:
        asked_at = self._clock()
        found: Document | None = yield from self._ask(until, "read", key)
        if found is None:
            return Known(asked_at=asked_at, answered_at=self._clock())
        state = None if known is None else known.state
        known = from_text(form, name, found.text, found.version, state, self._timing)
        return known._replace(asked_at=asked_at, answered_at=self._clock())

    def _write(self, key: str, text: str, version: Any, until: float) -> Steps[Any]:
        if len(text) > self._environment.most_bytes:
            raise Misuse(
                f"the document {key} would have {len(text):,} bytes, but this store allows at most "
                f"{self._environment.most_bytes:,}: let fewer clients wait for the same lock or, if the "
                "document holds a cell's value, keep less data in the cell"
            )
        if every_s := self._environment.write_every_s:
            early_s = self._written_at.get(key, -every_s) + every_s - self._clock()
            if early_s > 0:
                yield Pause(early_s)
            if len(self._written_at) >= QUEUES_KEPT:
                self._written_at.clear()
            self._written_at[key] = self._clock()
        return (yield from self._ask(until, "write", key, text, version))

    def _change(
        self,
        form: Format[S],
        key: str,
        name: str,
        known: Known[S] | None,
        decide: Callable[[S | None, bool], Outcome[S | None, T]],
        keep: Callable[[Known[S]], None],
        until: float,
        *,
        is_newest: bool = False,
        is_urgent: bool = False,
    ) -> Steps[T]:
        """Update the document ``key`` by compare-and-set, and retry with the new content if another
        client has changed it first.

        ``decide`` computes the new state and the result to return from the current state. ``known`` is the cached copy
        of the document, if any, and ``keep`` is called to cache a newer one. ``form`` converts between state and text.
        """
        if known is None:
            known, is_newest = (yield from self._read(form, key, name, None, until)), True
            keep(known)
        attempts: dict[str, Outcome[S | None, T]] = {}
        unanswered: OutcomeUnknown | None = None
        may_be_done = False
        while True:
            outcome = decide(known.state, may_be_done)
            if outcome.state is not known.state and outcome.state is not None:
                id, asked_at = self._environment.new_id(), self._clock()
                writes, recent = known.writes + 1, (*known.recent, id)[-RECENT:]
                text = to_text(form, name, outcome.state, writes, recent, self._timing)
                try:
                    version = yield from self._write(key, text, known.version, until)
                except OutcomeUnknown as error:
                    version, unanswered = None, error
                except Unavailable as error:
                    if unanswered is not None or may_be_done:  # an earlier attempt may have been executed
                        raise OutcomeUnknown(*error.args) from error
                    raise
                if version is not None:
                    keep(Known(outcome.state, version, writes, recent, asked_at, self._clock(), True))
                    yield from self._ring(outcome.signals, until)
                    return outcome.reply
                attempts[id] = outcome
                conflicts = len(attempts) - URGENT_ATTEMPTS * is_urgent
                if conflicts > 0:
                    longest_s = self._request_s * 2 ** min(conflicts, 10)
                    yield Pause(min(MOST_PAUSE_S, longest_s) * self._random())
            elif is_newest:
                return outcome.reply
            before = known
            try:
                known, is_newest = (yield from self._read(form, key, name, known, until)), True
            except Unavailable as error:
                if attempts:  # even a write that was refused may have been executed, if it was sent twice
                    raise unanswered or OutcomeUnknown(*error.args) from error
                raise
            keep(known)
            for id in known.recent:
                if id in attempts:
                    yield from self._ring(attempts[id].signals, until)
                    return attempts[id].reply
            if attempts and known.version != before.version:
                # A document lists the ids of its last `RECENT` writes only. If it was written more often than that
                # since our attempt, our write may have succeeded although its id is not listed.
                may_be_done |= not before.writes < known.writes <= before.writes + RECENT
            if self._clock() >= until:
                why = f"{name} could not be changed in time: the store is slow, or many clients write to it at once"
                raise unanswered or (OutcomeUnknown if may_be_done else Unavailable)(why)

    # The following methods read and change the queues of locks.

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
        """Apply ``operate`` to the queue of the lock ``turnstile``, write the changed queue to the document store, and
        return the result of ``operate``. ``until`` is the deadline.
        """
        # `told` takes the result of `operate` and returns the statuses of this client's lock requests, by id. The
        # queue is then watched for changes to those requests. With `marks`, the document also records when this
        # machine first saw each lease, so that later callers can tell when it expires. Set `is_urgent` if other
        # clients are waiting for this change.
        yield from self._prepare(until)
        key = key_of("queue", self._namespace, turnstile.address)

        timed: QueueState | None = None  # the state that the document had before the store's clock was read

        def decide(state: QueueState | None, may_be_done: bool) -> Outcome[QueueState | None, tuple[T] | None]:
            before = state or QueueState(None)
            moment = self._timing.moment()
            change = QueueChange(before.queue, turnstile, moment, before.last_token, before.tombstones)
            reply = operate(change, may_be_done)
            is_first_token = change.last_token and not before.last_token
            if is_first_token and isinstance(self._timing, StoreClock) and (state is None or state is not timed):
                # The first token has to be higher than those of deleted documents of this queue. So create an empty
                # document, and read the store's clock after that. There is no reply yet.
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
            known = yield from self._read(QUEUE, key, turnstile.address, known, until)
            keep(known)
        while True:
            done = yield from self._change(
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
            yield from self._read_clock(until, StoreClock(self._clock))
        (reply,) = done
        if told is not None:
            queue = self._queue(key)
            self.news.add(turnstile, told(reply), queue)
            if self._queue(key) is not queue:
                # Another thread has updated the cached queue before `news` began to track this client's entries in
                # it, so pass that update on.
                self.news.observe(turnstile, self._queue(key))
        return reply

    def _keep_queue(self, key: str, turnstile: Turnstile, known: Known[QueueState]) -> None:
        """Cache the latest known state of a lock's queue, and notify this client's waiters and
        watchers of any changes in it.
        """
        before = self._queues.get(key)
        if before is not None and before.is_newer_than(known):
            # Another thread has already cached a newer state, so keep that one.
            known = before
        self._queues[key] = known
        with contextlib.suppress(KeyError):  # Another thread may have just evicted this key from the cache.
            self._queues.move_to_end(key)
        while len(self._queues) > QUEUES_KEPT:
            self._forget_oldest()
        queue = None if known.state is None else known.state.queue
        if queue is None and known.version is not None:
            self._empty.setdefault(key, self._clock())
        else:
            self._empty.pop(key, None)
        self.news.observe(turnstile, queue)

    def _forget_oldest(self) -> None:
        with contextlib.suppress(KeyError):  # another thread may have emptied the cache meanwhile
            self._empty.pop(self._queues.popitem(last=False)[0], None)

    def _is_outdated(self, known: Known[QueueState]) -> bool:
        """Return whether other clients have probably changed a queue since this client read it."""
        queue = None if known.state is None else known.state.queue
        if queue is None or all(entry.claim.inbox == self.inbox for entry in queue.claims.values()):
            return False
        if self.news.is_followed(queue.turnstile):
            return False
        return not known.is_own or self._clock() - known.answered_at > 2 * self._request_s

    def _lacks_marks(self, state: QueueState) -> bool:
        entries = () if state.queue is None else state.queue.claims.values()
        return any(self._timing.first_seen(entry) != entry.first_seen for entry in entries)

    def page(self, after: str, most: int, until: float) -> Steps[tuple[list[Listed], str]]:
        """Return one page of a listing of all lock queues, and the cursor for the next page.

        ``after`` is the cursor: the key of the last document on the previous page. At most ``most`` documents are read.
        """
        # On the last page, the value returned for `after` is the empty string.
        yield from self._prepare(until)
        prefix = f"queue.{space(self._namespace)}."
        keys: Sequence[str] = yield from self._ask(until, "list", prefix, after)
        found: list[Listed] = []
        for key in keys[:most]:
            document: Document | None = yield from self._ask(until, "read", key)
            if document is None:
                continue
            name = name_in(document.text)
            known = from_text(QUEUE, name, document.text, document.version, self._state(key), self._timing)
            if known.state is None or known.state.queue is None:
                continue
            turnstile = known.state.queue.turnstile
            listed = QueueChange(known.state.queue, turnstile, self._timing.moment()).count()
            if listed.admitted + listed.waiting:
                found.append(listed)
        return found, keys[:most][-1] if keys else ""

    def _state(self, key: str) -> QueueState | None:
        known = self._queues.get(key)
        return None if known is None else known.state

    def _queue(self, key: str) -> ClaimQueue | None:
        state = self._state(key)
        return None if state is None else state.queue

    def ping(self, until: float) -> Steps[None]:
        """Send a request that changes nothing, to test the connection."""
        yield from self._prepare(until)
        yield from self._ask(until, "read", LAYOUT_KEY)

    def watch(self, turnstile: Turnstile, until: float) -> Steps[None]:
        """Notify this client from now on whenever a client joins or leaves a queue."""
        yield from self._prepare(until)
        yield from self.look(turnstile, until)
        self.news.watch(turnstile, self._queue(key_of("queue", self._namespace, turnstile.address)))

    def look(self, turnstile: Turnstile, until: float) -> Steps[None]:
        """Read the queue of the lock ``turnstile`` from the document store, with the deadline ``until``, and notify
        this client of any changes in it.
        """
        key = key_of("queue", self._namespace, turnstile.address)
        known = yield from self._read(QUEUE, key, turnstile.address, self._queues.get(key), until)
        self._keep_queue(key, turnstile, known)

    def receive(self, turnstile: Turnstile, found: Document) -> None:
        """Update the cached queue of a lock from the document ``found``, which a watch on the store has delivered."""
        key, now = key_of("queue", self._namespace, turnstile.address), self._clock()
        before = self._queues.get(key)
        state = None if before is None else before.state
        known = from_text(QUEUE, turnstile.address, found.text, found.version, state, self._timing)
        if before is None or before.version is None or known.writes > before.writes:
            # Update the cached queue only if the document that was received is newer.
            self._keep_queue(key, turnstile, known._replace(asked_at=now, answered_at=now))

    def rest_at(self) -> float:
        """Return the time at which `clear_away` should next run, to delete the document of a lock that
        this client has left unused.
        """
        rest_s = REST_S if isinstance(self._timing, StoreClock) else REST_WITHOUT_CLOCK_S
        return next(iter(list(self._empty.values())), NEVER_S) + rest_s

    def clear_away(self, until: float) -> Steps[None]:
        """Clean up the document store: delete the document of one lock queue that this client has left empty, unless
        another client has used the queue since.
        """
        try:
            key, _ = self._empty.popitem(last=False)
        except KeyError:
            return
        known, moment = self._queues.get(key), self._timing.moment()
        if known is None or known.state is None or known.state.queue is not None:
            return
        if any(one.until > moment.now for one in known.state.tombstones.values()):
            return
        # After the queue's document is deleted, the next fencing token is derived from the current time. To keep tokens
        # from going backwards, delete it only when every clock is sure to have passed its last token.
        unsure_us = 0.0 if isinstance(self._timing, StoreClock) else REST_WITHOUT_CLOCK_S * 1e6
        if known.state.last_token + unsure_us < min(moment.token_us, moment.now * 1e6 if not unsure_us else NEVER_S):
            yield from self._ask(until, "delete", key, known.version)
            self._queues.pop(key, None)

    # The following methods notify other clients, by writing to the document that each of them watches.

    def _ring(self, signals: Sequence[tuple[str | None, Signal]], until: float) -> Steps[None]:
        """Wake the clients that wait for notifications. Errors are ignored."""
        if not self._environment.waits:
            return
        for inbox in dict.fromkeys(inbox for inbox, _ in signals if inbox and inbox != self.inbox):
            theirs = [one for to, one in signals if to == inbox]
            yield from ring(functools.partial(self._ask, until), self._environment.new_id, inbox, theirs)

    # The following methods operate on cells (stored values that only a lock's holder may write).

    def change_cell(
        self, name: str, decide: Callable[[CellState | None], Outcome[CellState | None, CellReply]], until: float
    ) -> Steps[CellReply]:
        """Update a cell (a value that only a lock's holder may write) by compare-and-swap, and return the reply.

        ``decide`` computes the new state and the reply from the cell's current state. ``until`` is the deadline.
        """
        yield from self._prepare(until)
        key = key_of("cell", self._namespace, name)

        def keep(known: Known[CellState]) -> None:
            self._cells[key] = known
            self._cells.move_to_end(key)
            while len(self._cells) > CELLS_KEPT:
                self._cells.popitem(last=False)

        def decide_unless_done(state: CellState | None, may_be_done: bool) -> Outcome[CellState | None, CellReply]:
            outcome = decide(state)
            if may_be_done and not outcome.reply.accepted:
                raise OutcomeUnknown(
                    f"it is unknown whether the write to the cell {name} took effect, because other clients "
                    "have written to the cell since"
                )
            return outcome

        known = self._cells.get(key)
        if known is not None and self._clock() - known.answered_at > CELL_KNOWN_S:
            known = None
        return (yield from self._change(CELL, key, name, known, decide_unless_done, keep, until))

    def read_cell(self, name: str, until: float) -> Steps[CellState | None]:
        """Return the content of a cell (a stored value), or None if it does not exist."""
        yield from self._prepare(until)
        return (yield from self._read(CELL, key_of("cell", self._namespace, name), name, None, until)).state

    def drop_cell(self, name: str, until: float) -> Steps[bool]:
        """Delete a cell (a stored value), and return whether it existed."""
        yield from self._prepare(until)
        key = key_of("cell", self._namespace, name)
        self._cells.pop(key, None)
        while True:
            found: Document | None = yield from self._ask(until, "read", key)
            if found is None:
                return False
            if (yield from self._ask(until, "delete", key, found.version)):
                return True
            if self._clock() >= until:
                raise Unavailable(
                    f"the cell {name} could not be deleted in time, because other clients kept writing to it"
                )
