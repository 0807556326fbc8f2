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
    """The result of a change to a document: its new content, the reply, and the notifications to send."""

    # If nothing has to be written, `state` is the same object as before.

    state: S
    reply: T
    signals: Sequence[tuple[str | None, Signal]] = ()


class Environment(NamedTuple):
    """The clocks and random numbers that a client of the store uses."""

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
    """Changes the queues of locks and the stored values (cells) in a document store, for one client."""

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

    # -- calls of the store

    def _ask(self, until: float, method: str, *args: Any) -> Steps[Any]:
        """Send a request to the store, and again after each pause that the store asks for."""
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
        """Check the store before the first request, and read its clock regularly."""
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

    # -- documents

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
                f"the document {key} would have {len(text):,} bytes, and this store takes "
                f"{self._environment.most_bytes:,}: fewer clients may wait for one name here, and a cell holds less"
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
        """Change a document in the store.

        If another client has changed it meanwhile, try again with the new content.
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
                # The ids of the last writes are known. If there were more since the attempt, it may be among them.
                may_be_done |= not before.writes < known.writes <= before.writes + RECENT
            if self._clock() >= until:
                why = f"{name} could not be changed in time: the store is slow, or many clients write to it at once"
                raise unanswered or (OutcomeUnknown if may_be_done else Unavailable)(why)

    # -- queues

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
        """Change the queue of a lock in the store, and return the reply."""
        # `told` returns what the reply tells this client about its claims, of which it wants to hear more. With
        # `marks`, also note in the document when this machine first saw the leases of other clients. Set `is_urgent` if
        # other clients wait for the result.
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
                raise Unavailable(f"the store took too long to create the document of {turnstile.address}")
            known, reads = self._queues.get(key), False
            timed = None if known is None else known.state
            yield from self._read_clock(until, StoreClock(self._clock))
        (reply,) = done
        if told is not None:
            queue = self._queue(key)
            self.news.add(turnstile, told(reply), queue)
            if self._queue(key) is not queue:  # another thread has seen a change before `news` knew of these claims
                self.news.observe(turnstile, self._queue(key))
        return reply

    def _keep_queue(self, key: str, turnstile: Turnstile, known: Known[QueueState]) -> None:
        """Remember the newest state of a lock's queue, and notify this client of changes."""
        before = self._queues.get(key)
        if before is not None and before.is_newer_than(known):  # another thread has seen that state
            known = before
        self._queues[key] = known
        with contextlib.suppress(KeyError):  # another thread may have forgotten it already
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
        with contextlib.suppress(KeyError):  # another thread may be faster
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
        """Return the next page of queues in the store, and the key after which the following page begins."""
        # That key is empty after the last page.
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
        """Read the queue of a lock, and notify this client of changes."""
        key = key_of("queue", self._namespace, turnstile.address)
        known = yield from self._read(QUEUE, key, turnstile.address, self._queues.get(key), until)
        self._keep_queue(key, turnstile, known)

    def receive(self, turnstile: Turnstile, found: Document) -> None:
        """Process the new state of a lock's queue that the store has reported."""
        key, now = key_of("queue", self._namespace, turnstile.address), self._clock()
        before = self._queues.get(key)
        state = None if before is None else before.state
        known = from_text(QUEUE, turnstile.address, found.text, found.version, state, self._timing)
        if before is None or before.version is None or known.writes > before.writes:  # otherwise it is an older state
            self._keep_queue(key, turnstile, known._replace(asked_at=now, answered_at=now))

    def rest_at(self) -> float:
        """Return the time at which `clear_away` next has a document to delete."""
        rest_s = REST_S if isinstance(self._timing, StoreClock) else REST_WITHOUT_CLOCK_S
        return next(iter(list(self._empty.values())), NEVER_S) + rest_s

    def clear_away(self, until: float) -> Steps[None]:
        """Delete the documents of queues that this client has left empty, unless other clients have used them since."""
        try:
            key, _ = self._empty.popitem(last=False)
        except KeyError:
            return
        known, moment = self._queues.get(key), self._timing.moment()
        if known is None or known.state is None or known.state.queue is not None:
            return
        if any(one.until > moment.now for one in known.state.tombstones.values()):
            return
        # The next token comes from the clock, so the last one has to be older than any clock may show.
        unsure_us = 0.0 if isinstance(self._timing, StoreClock) else REST_WITHOUT_CLOCK_S * 1e6
        if known.state.last_token + unsure_us < min(moment.token_us, moment.now * 1e6 if not unsure_us else NEVER_S):
            yield from self._ask(until, "delete", key, known.version)
            self._queues.pop(key, None)

    # -- waking other clients

    def _ring(self, signals: Sequence[tuple[str | None, Signal]], until: float) -> Steps[None]:
        """Wake the clients that wait for notifications. Errors are ignored."""
        if not self._environment.waits:
            return
        for inbox in dict.fromkeys(inbox for inbox, _ in signals if inbox and inbox != self.inbox):
            theirs = [one for to, one in signals if to == inbox]
            yield from ring(functools.partial(self._ask, until), self._environment.new_id, inbox, theirs)

    # -- cells

    def change_cell(
        self, name: str, decide: Callable[[CellState | None], Outcome[CellState | None, CellReply]], until: float
    ) -> Steps[CellReply]:
        """Change a cell (a stored value), and return the reply."""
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
                    f"others have written the cell {name} since, which hides whether this write counted"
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
                raise Unavailable(f"the cell {name} is written all the time, so it could not be deleted")
