"""An engine on one server: the simulated process, the wire to each client, and failovers.

What a request does is up to the backend. After a failover its data exists in several numbered *copies*: that of the
primary, and that of a former primary which some hosts still reach.
"""

import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from holdfast.continuity import Continuity
from holdfast.contract import Deliver
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import CHANGED, Signal, Turnstile

from ..clocks import Clock
from ..environment import Environment
from ..faults import Fault
from ..network import Route
from ..scheduler import Process, Task, Wake, suspended
from .base import Backend, Heal, Primary, broken
from .rollbacks import RollbackReporter

RETRY_S, RETRY_MOST_S = 0.1, 1.0
"""The initial and the maximum pause, in seconds, between a client's attempts to resubscribe to
the server's notifications.
"""

NOTICED_S = 0.5
"""The average time in seconds until a simulated client notices that its connection for notifications is broken."""

REFUSED_S = 0.001
"""How soon a machine without a running server refuses a connection."""


class Failure:
    """An error reply from a simulated server. It wraps the exception that the client is to raise."""

    __slots__ = ("error",)

    def __init__(self, error: Exception) -> None:
        self.error = error


_LATE = object()


class SingleServer(Backend):
    """A backend with one server. Subclasses keep the data, and implement the methods that copy or delete it.

    ``forget`` is a restart without the data. In a ``failover``, a replica that stopped following when the fault began
    takes over, while some hosts or all reach the old primary until the fault ends. Their writes are then lost.
    Cells survive both: they stand for data in another database, which has not failed.

    A ``rollback`` is a failover in which all hosts reach the old primary until the fault ends, and the cells lose their
    writes too. So it also stands for a restart from a snapshot.
    """

    one_connection = False
    can_roll_back = True

    def __init__(self, environment: Environment) -> None:
        self.environment = environment
        (self.clock,) = environment.server_clocks
        self.process: Process | None = Process()  # None while the server is stopped
        self.links: dict[Wire, None] = {}
        self.inboxes: dict[str, Deliver] = {}
        self.watchers: dict[str, set[str]] = {}
        """The inboxes that watch each turnstile, by its address."""
        self.known_copies: dict[str, int] = {}
        """The copy that has last answered each `Wire`, by its inbox."""
        self.primary = 0
        self.rollbacks: list[int] = []
        """The copies that rollbacks have made the primary."""
        self.serving = 0
        """The copy on which the present request is executed."""
        self._strayed: dict[int, int] | None = None  # during a failover: the former primary, for each host on it

    def restart(self) -> None:
        """Drop what a restart loses although the data is on disk."""

    def forget(self) -> None:
        """Delete the turnstiles, tombstones and last token of the primary."""
        raise NotImplementedError

    def replicate(self, source: int, target: int) -> None:
        """Create the copy ``target`` from the copy ``source``."""
        raise NotImplementedError

    def save_cells(self) -> Callable[[], None]:
        """Take a snapshot of all cells, and return the function that restores it."""
        raise NotImplementedError

    def wall(self) -> float:
        """Return the time of the machine that serves the present request. No two show the same microsecond."""
        return self.clock.wall() + self.serving * 1e-4

    def copy_of(self, host: int) -> int:
        """Return the copy that a host reaches now."""
        return self._strayed.get(host, self.primary) if self._strayed else self.primary

    def primary_of(self, host: int) -> Primary:
        copy = self.copy_of(host)
        return Primary(copy, is_deposed=copy != self.primary)

    def knows_primary(self, inbox: str) -> bool:
        return self.known_copies.get(inbox, 0) == self.primary

    def execute(self, host: int, do: Callable[[], Any]) -> Any:
        """Execute the request of a host."""
        self.serving = self.copy_of(host)
        return do()

    def signal(self, inbox: str, signal: Signal) -> None:
        """Send a signal to a client, if it listens."""
        if deliver := self.inboxes.get(inbox):
            deliver(signal)

    def announce(self, address: str) -> None:
        """Tell the clients that watch a turnstile that it has changed."""
        for inbox in sorted(self.watchers.get(address, ())):
            self.signal(inbox, Signal(CHANGED, address))

    def serve(self, call: tuple[Callable[[], Any], Route, Process, Wake]) -> None:
        """Execute a request, and send the reply."""
        do, reply_route, process, wake = call
        outcome: Any
        try:
            outcome = do()
        except HoldfastError as error:
            outcome = Failure(error)
        reply_route.carry(process, wake, outcome)

    def serve_without_reply(self, call: tuple[Callable[[], Any], Route, Process, Wake]) -> None:
        """Execute a request whose connection broke, so that the client gets no reply."""
        with contextlib.suppress(HoldfastError):
            call[0]()

    # -- faults

    def broken(self, number: int, fault: Fault) -> Heal | None:
        match fault.kind:
            case "bounce" | "forget" if self.process is not None:
                self.environment.scheduler.kill(self.process)
                self.process = None
                self.cut_signals()
                self.restart()
                if fault.kind == "forget":
                    self.forget()
                return self._start
            case "failover" if self._strayed is None:
                return self._fail_over(fault)
            case "rollback" if self._strayed is None:
                return self._begin_rollback()
            case _:
                return broken(self.environment, self, fault)

    def cut_signals(self) -> None:
        """Break all connections for signals. Each client notices that some time later."""
        self.inboxes.clear()
        self.watchers.clear()
        for link in list(self.links):
            link.connection_lost(NOTICED_S * (0.5 + self.environment.random.random()))

    def _start(self) -> None:
        self.process = Process()

    def _fail_over(self, fault: Fault) -> Heal:
        old, self.primary = self.primary, self.primary + 1
        self.replicate(old, self.primary)
        # The fault's time serves as random bits, so that a shrunk plan strays the same hosts.
        bits = int(fault.at * 1e6)
        hosts = range(self.environment.plan.hosts + 1)
        self._strayed = {host: old for host in hosts if bits >> 2 + host & 1 or not bits & 3}
        self.cut_signals()
        return self._end_failover

    def _end_failover(self) -> None:
        self._strayed = None
        self.cut_signals()

    def _begin_rollback(self) -> Heal:
        old = self.primary
        self.primary += 1
        self.rollbacks.append(self.primary)
        self.replicate(old, self.primary)
        self._strayed = dict.fromkeys(range(self.environment.plan.hosts + 1), old)
        return partial(self._end_rollback, self.save_cells())

    def _end_rollback(self, restore_cells: Callable[[], None]) -> None:
        restore_cells()
        self._end_failover()


class Wire:
    """The connections of one client process to a `SingleServer`, for requests and for signals.

    Each new primary and each rollback is reported to ``continuity``.
    """

    def __init__(
        self,
        server: SingleServer,
        host: int,
        clock: Clock,
        process: Process,
        inbox: str,
        continuity: Continuity | None = None,
    ) -> None:
        environment = server.environment
        self.host = host
        self.inbox = inbox
        self.request_route = environment.request_routes[host][0]
        self.reply_route = environment.reply_routes[host][0]
        self._scheduler = environment.scheduler
        self._process = process
        self._random = environment.random.random
        self._clock = clock
        self._server = server
        self._deliver: Deliver | None = None
        self._resync: Callable[[], None] = lambda: None
        self._watched: dict[str, Turnstile] = {}
        self._reconnecting = False
        self._continuity = continuity
        self._rollbacks = None if continuity is None else RollbackReporter(server.rollbacks, continuity)

    async def send(self, op: str, do: Callable[[], Any], timeout_s: float) -> Any:
        """Send a request to the simulated server, which executes it by calling ``do``. Return the result.

        Raises `OutcomeUnknown` if no reply arrives within ``timeout_s``. ``op`` names the request in that error.
        """
        scheduler, process, request_route, server = self._scheduler, self._process, self.request_route, self._server
        wake = Wake(scheduler.task)
        serving = server.process
        served_by: list[int] = []
        if serving is None:
            scheduler.at(scheduler.now + REFUSED_S, process, wake, Failure(Unavailable("connection refused")))
        else:
            self._clock.at(self._clock.now() + timeout_s, process, wake, _LATE)
            call = (partial(self._execute, do, served_by), self.reply_route, process, wake)
            if request_route.is_doubled():
                for delay_s in (request_route.delay_s(), timeout_s * 2 * self._random()):
                    scheduler.at(scheduler.now + delay_s, serving, server.serve_without_reply, call)
            else:
                request_route.carry(serving, server.serve, call)
        outcome = await suspended()
        if outcome.__class__ is Failure:
            raise outcome.error
        if outcome is _LATE:
            raise OutcomeUnknown(f"no answer to {op} within {timeout_s:.3f} s")
        self._note_answer_of(served_by[0])
        return outcome

    def _execute(self, do: Callable[[], Any], served_by: list[int]) -> Any:
        served_by.append(self._server.copy_of(self.host))
        return self._server.execute(self.host, do)

    def _note_answer_of(self, copy: int) -> None:
        """Report a new primary before its first reply is handed on, as a real link does on a new connection.

        Only a rollback is reported as a loss, so a simulated failover starts no recovery delay.
        """
        if self._rollbacks is not None:
            self._rollbacks.note_answer_of(copy)
        known_copies = self._server.known_copies
        has_changed = known_copies.get(self.inbox, copy) != copy
        known_copies[self.inbox] = copy
        if has_changed and self._continuity is not None:
            self._continuity.primary_changed()

    # -- notifications from the server to this client

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        if self._deliver is not None:
            return False
        await self.send("listen", partial(self._subscribe, deliver), timeout_s)
        self._resync = resync
        new = self._deliver is None
        self._deliver = deliver
        self._server.links[self] = None
        if self.inbox not in self._server.inboxes:  # the connection broke while the reply was on its way
            self.connection_lost(NOTICED_S)
        return new

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        self._watched[turnstile.address] = turnstile
        await self.send("watch", partial(self._watch, [turnstile.address]), timeout_s)

    async def unwatch(self, turnstile: Turnstile) -> None:
        self._watched.pop(turnstile.address, None)
        self._server.watchers.get(turnstile.address, set()).discard(self.inbox)

    def _subscribe(self, deliver: Deliver) -> bool:
        """Register this client for notifications on the simulated server. Each one will be passed
        to the callback ``deliver``.
        """
        self._server.inboxes[self.inbox] = partial(self._publish, deliver)
        return True

    def _publish(self, deliver: Deliver, signal: Signal) -> None:
        """Send a signal over the network, unless it comes from a primary that this client does not reach."""
        if self._server.copy_of(self.host) != self._server.serving:
            return
        self.reply_route.carry(self._process, deliver, signal)
        if self.reply_route.is_doubled():
            self.reply_route.carry(self._process, deliver, signal)

    def _watch(self, addresses: Sequence[str]) -> bool:
        """Subscribe this client to changes in the holders and waiters of each lock in ``addresses``."""
        for address in addresses:
            self._server.watchers.setdefault(address, set()).add(self.inbox)
        return True

    def connection_lost(self, noticed_in_s: float) -> None:
        """Handle a break of the simulated connection on which this client receives notifications.

        The client notices the break after ``noticed_in_s`` seconds, and then starts to reconnect.
        """
        if self._process.dead:
            self._server.links.pop(self, None)
        elif not self._reconnecting:
            self._reconnecting = True
            self._scheduler.at(self._scheduler.now + noticed_in_s, self._process, self._start_reconnecting)

    def _start_reconnecting(self, _: None) -> None:
        """Start the task that opens a new connection for notifications."""
        Task(self._scheduler, self._process, self._reconnect())

    async def _reconnect(self) -> None:
        """Subscribe to the simulated server's notifications again, retrying until that succeeds.

        Then tell the client to recheck its locks, since it may have missed notifications.
        """
        assert self._deliver is not None
        self._reconnecting = False  # If the connection breaks again from here on, a new task is started to reconnect.
        pause_s = RETRY_S
        while True:
            try:
                await self.send("listen", partial(self._subscribe, self._deliver), 1.0)
                if self._watched:
                    await self.send("watch", partial(self._watch, list(self._watched)), 1.0)
                break
            except OutcomeUnknown, Unavailable:
                await self._scheduler.rest(pause_s)
                pause_s = min(2 * pause_s, RETRY_MOST_S)
        self._resync()
