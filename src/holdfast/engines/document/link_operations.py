"""What a link to a backend does, as operations without I/O: the client's calls, and its background loops.

The links for threads, for asyncio and in the simulator only carry out the steps that these operations yield.
"""

import contextlib
from collections.abc import Callable, Generator

from ..._util.messages import get_logger
from ...contract import Deliver, LostRacesUnsure, LostRacesUnwritten, Request
from ...core.patience import NO_WAIT
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from ...model import NEVER_S, Turnstile
from . import blocking_inbox
from .client import Body, DocumentClient
from .documents import Environment
from .names import inbox_key
from .requests import Deadline, pause_of
from .steps import Alarm, Call, Sleep, Steps, Wait
from .store import Document, Throttled

log = get_logger("holdfast.document")

LOOK_S = 5.0
"""The timeout of background requests."""

WAIT_S = 30.0
"""The timeout of one blocking wait for the inbox."""

CLOSE_S = 1.0
"""How long a closing client spends on deleting queues."""

HELP_STEPS = 8
"""How many steps a release takes while a sweep is behind. A record of `once` and its lock need five on average."""


class LinkOperations:
    """The operations of one link.

    ``unexpected`` is called with an error of background work that is no `HoldfastError`. If it returns, the work goes
    on.
    """

    def __init__(
        self, environment: Environment, namespace: str, inbox: str, unexpected: Callable[[Exception], None]
    ) -> None:
        self.client = DocumentClient(environment, namespace, inbox, self._nudge)
        self.is_closed = False
        self.cleans_after = "leave"
        """The kind of request whose callers help to delete unused queues."""
        self._environment = environment
        self._clock = environment.clock
        self._unexpected = unexpected
        self._alarm = Alarm()
        self._sleeps_until = NEVER_S
        self._may_have_inbox = False
        self._idle_alarm: Alarm | None = None
        """Wakes the loop that waits for the inbox, while that sleeps because the client is idle."""

    def call[T](self, request: Request[T], timeout_s: float) -> Steps[T]:
        if self.is_closed:
            raise Misuse("this client is closed")
        client = self.client
        until = Deadline(self._clock, timeout_s, NEVER_S if request.give_up_at == NO_WAIT else request.give_up_at)
        if request.op == "renew" and not request.give_up_at:
            # The renewer must hear of silence in time, but a write that begins after a conflict needs its time too.
            until = Deadline(self._clock, timeout_s, self._clock() + 2 * timeout_s)
            until.resends = False
        start: Body[T] = request.body  # type: ignore[assignment]
        operation = start(client, until)
        self._may_have_inbox |= self._environment.waits and request.op in ("enter", "renew")
        try:
            reply = yield from operation
        except (Unavailable, OutcomeUnknown) as error:
            # The races may also leave the last request so little time that it fails, on a backend that is healthy.
            is_late = until.left_s <= until.timeout_s / 2
            if not (until.has_lost_race and is_late):
                raise
            kind = LostRacesUnsure if isinstance(error, OutcomeUnknown) else LostRacesUnwritten
            lost_races = kind(*error.args)
            lost_races.found_taken = until.found_taken
            raise lost_races from error
        if request.op == self.cleans_after:
            for _ in range(self._cleaning_steps()):
                if client.unused.next_at() <= self._clock() and until.left_s > 0:
                    with contextlib.suppress(HoldfastError):
                        yield from client.unused.delete_next(until)
        return request.parse(reply)

    def _cleaning_steps(self) -> int:
        """Return how many steps a release takes at most to delete unused queues."""
        if self.client.sweeper.is_behind:
            return HELP_STEPS
        # A client that never waited has no background loop. Each release empties at most one queue, and deletes one.
        has_background_loop = self.client.observed.deliver is not None
        return 0 if has_background_loop else 1

    def watch(self, turnstile: Turnstile, timeout_s: float) -> Steps[None]:
        return self.client.watch(turnstile, Deadline(self._clock, timeout_s))

    def listen(self, deliver: Deliver, resync: Callable[[], None]) -> list[Steps[None]]:
        """Return the loops that find signals, which the link runs side by side. Later calls return none."""
        if self.client.observed.deliver is not None:
            return []
        self.client.observed.deliver = deliver
        return [self._poll(), self._hear(resync)] if self._environment.waits else [self._poll()]

    def look(self, turnstile: Turnstile, pushed: Document | None = None) -> Steps[None]:
        """Deliver the signals that follow from a ``pushed`` copy of a queue, or else from a read. Errors are logged."""
        with self._logging_errors(f"read the queue of {turnstile.address}"):
            # A pushed deletion has no version, so only a read can tell whether that event is outdated.
            if pushed is None:
                yield from self.client.look(turnstile, Deadline(self._clock, LOOK_S))
            else:
                self.client.receive(turnstile, pushed)

    def look_by(self, turnstile: Turnstile, read: Callable[[str], Document | None]) -> bool:
        """Do `DocumentClient.look_by`. Errors are logged."""
        with self._logging_errors(f"read the queue of {turnstile.address}"):
            return self.client.look_by(turnstile, read)
        return False

    def close(self) -> Steps[None]:
        """Delete the empty queues that are due and this client's inbox, sweep if that is owed, and end the loops."""
        until = Deadline(self._clock, CLOSE_S)
        sweeper = self.client.sweeper
        if sweeper.at < NEVER_S:
            sweeper.at = self._clock()
        while not self.is_closed and self.client.unused.next_at() <= self._clock() and until.left_s > 0:
            with contextlib.suppress(HoldfastError):
                yield from self.client.unused.delete_next(until)
        if self._may_have_inbox and not self.is_closed:
            yield from blocking_inbox.remove(inbox_key(self.client.inbox), CLOSE_S)
        self.is_closed = True
        self._alarm.ring()
        if (idle_alarm := self._idle_alarm) is not None:
            idle_alarm.ring()

    def _nudge(self, at: float) -> None:
        if (idle_alarm := self._idle_alarm) is not None:
            idle_alarm.ring()
        if at < self._sleeps_until:
            self._sleeps_until = at
            self._alarm.ring()

    def _poll(self) -> Steps[None]:
        """Read the queues that the client has claims in or watches, and delete empty ones, each when it is due."""
        client = self.client
        while True:
            # While the time to wake up is computed, any thread that adds work must ring.
            self._alarm = Alarm()
            self._sleeps_until = NEVER_S
            if self.is_closed:
                return
            self._sleeps_until = until = min(client.observed.next_at(), client.unused.next_at())
            yield Wait(self._alarm, max(0.0, until - self._clock()))
            if self.is_closed:
                return
            for turnstile in client.observed.due():
                yield from self.look(turnstile)
            if client.unused.next_at() <= self._clock():
                with self._logging_errors("delete an unused queue"):
                    yield from client.unused.delete_next(Deadline(self._clock, LOOK_S))

    def _hear(self, resync: Callable[[], None]) -> Steps[None]:
        """Deliver the signals that other clients write to this client's inbox."""
        key = inbox_key(self.client.inbox)
        sweep_at = -NEVER_S
        heard = None
        while not self.is_closed:
            if self.client.observed.is_idle():
                yield from self._sleep_while_idle()
                continue
            if sweep_at <= self._clock():
                sweep_at = self._clock() + blocking_inbox.UNHEARD_S
                yield from blocking_inbox.sweep(key, LOOK_S, self._environment.wall())
            began = self._clock()
            found = yield Call("wait", (key, None), WAIT_S)
            # A backend that refuses to wait or to delete may also do so without an error.
            is_refused = self._clock() - began < 1.0 and found in (None, heard)
            if isinstance(found, Document):
                heard = found
                for signal in blocking_inbox.signals_in(found):
                    self.client.observed.hear(signal)
                found = yield Call("delete", (key, found.version), LOOK_S)
            if (is_refused or isinstance(found, Exception)) and not self.is_closed:
                log.debug("cannot receive lock notifications from the document store, will try again: %s", found)
                asked_s = pause_of(found) if isinstance(found, Throttled) else 0.0
                yield Sleep(max(0.5, asked_s) + self._environment.random())
                resync()

    def _sleep_while_idle(self) -> Steps[None]:
        """Sleep until the client may expect a signal. One that comes sooner stays in the inbox.

        A wait for the inbox takes up a connection, and a Consul agent allows only 200 from one address.
        """
        # The alarm is set before the check, so a thread that adds a claim or closes the client after the check rings.
        self._idle_alarm = alarm = Alarm()
        if self.client.observed.is_idle() and not self.is_closed:
            yield Wait(alarm, NEVER_S)
        self._idle_alarm = None

    @contextlib.contextmanager
    def _logging_errors(self, what: str) -> Generator[None]:
        try:
            yield
        except HoldfastError as error:
            log.debug("cannot %s: %s", what, error)
        except Exception as error:
            self._unexpected(error)
