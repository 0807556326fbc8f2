"""How a client receives signals: on a listening connection or, where a pooler prevents that, by polling."""

import contextlib
import functools
from collections.abc import Callable, Generator, Sequence
from typing import Any

from ... import model
from ..._util.clock import timeout_until
from ...contract import Deliver, Request
from ...errors import Misuse, Unavailable
from ...model import Signal, State
from .listener import Borrow, PostgresListener, Probe
from .system import System
from .target import Postgres

POLL_S = 0.2
"""How often a client without signals checks its claims."""

_TIED = 8
"""The place of ``p_tied`` among the arguments of an enter."""


class SignalPoller:
    """A thread that stands in for signals by calling ``resync`` every `POLL_S`."""

    def __init__(self, system: System, resync: Callable[[], None]) -> None:
        self.resync = resync
        self._closing = system.event()
        system.thread(self._run, "holdfast-postgres-polling").start()

    def _run(self) -> None:
        while not self._closing.wait(POLL_S):
            self.resync()

    def close(self) -> None:
        self._closing.set()


class SignalSource:
    """A client's source of signals: a listener or a poller."""

    def __init__(self, target: Postgres, system: System, inbox: str, probe: Probe, borrow: Borrow | None) -> None:
        self._borrow = borrow
        self._system = system
        self._target = target
        self._inbox = inbox
        self._probe = probe
        # The opener outlives a listener that could not start in time.
        self._opener = system.opener(target.listener.where, target.max_connections)
        # Take this only through `in_own_thread`: in the main thread, a signal handler could deadlock on it.
        self._lock = system.lock()
        self._listener: PostgresListener | None = None
        self._poller: SignalPoller | None = None
        # With `ends_with_connection`, the ids of the claims that end when the listener's connection breaks.
        self._tied: set[str] = set()

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        if self.replace_callbacks(deliver, resync):
            return False
        return self._system.in_own_thread(functools.partial(self._listen, deliver, resync, timeout_s))

    def _listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        with self._connecting(timeout_s) as left_s:
            if self.replace_callbacks(deliver, resync):
                return False
            if self._listener is None and not self._target.listens_elsewhere and self._probe(None, left_s):
                # All connections go through a pooler, which does not reliably forward notifications.
                self._poller = SignalPoller(self._system, resync)
                return True
            listener = self._connected(left_s)
            listener.deliver = deliver
            listener.resync = resync
            return True

    def replace_callbacks(self, deliver: Deliver, resync: Callable[[], None]) -> bool:
        """Replace the callbacks. Return False if nothing is listening yet."""
        if self._poller is not None:
            self._poller.resync = resync
            return True
        listener = self._listener
        if listener is None or listener.deliver is None:
            return False
        listener.deliver = deliver
        listener.resync = resync
        return True

    def _connected(self, timeout_s: float) -> PostgresListener:
        if self._listener is None:
            listener = PostgresListener(self._target, self._system, self._inbox, self._opener, self._borrow)
            try:
                listener.on_disconnect = self._report_unsure_claims
                listener.start(self._probe, timeout_s)
            except BaseException:
                listener.close()
                raise
            self._listener = listener
        return self._listener

    @contextlib.contextmanager
    def _connecting(self, timeout_s: float) -> Generator[float]:
        """Let one thread at a time connect. Yield what is left of ``timeout_s``."""
        until = self._system.monotonic() + timeout_s
        if not self._lock.acquire(timeout=timeout_s):
            raise Unavailable(
                f"could not open the connection for notifications to PostgreSQL at {self._target.where} within "
                f"{timeout_s:.1f} s"
            )
        try:
            yield timeout_until(until, self._system.monotonic())
        finally:
            self._lock.release()

    def watch(self, channel: str, address: str, timeout_s: float) -> None:
        """Subscribe to a turnstile's changes."""
        if self._poller is not None:
            return
        if self._listener is None:
            raise Misuse("listen() must be called before watch(), to set the function that receives the notifications")
        self._listener.add(channel, address, timeout_s)

    def unwatch(self, channel: str) -> None:
        if self._listener is not None:
            self._listener.remove(channel)

    def follow_calls(self) -> None:
        """Have the listener check that it is on the server that the calls have just connected to."""
        if self._listener is not None:
            self._listener.follow_calls()

    def must_tie(self, request: Request[Any]) -> bool:
        """Return whether `tie` must be called before ``request`` is sent."""
        if not self._target.ends_with_connection or request.op != "enter":
            return False
        return self._listener is None or not self._listener.connected.is_set()

    def tie(self, timeout_s: float) -> None:
        """Make sure that the listener is connected, since with ``ends_with_connection`` the leases end with it."""
        self._system.in_own_thread(functools.partial(self._tie, timeout_s))

    def _tie(self, timeout_s: float) -> None:
        with self._connecting(timeout_s) as left_s:
            if not self._connected(left_s).connected.wait(left_s):
                raise Unavailable(
                    f"could not reopen the notification connection to PostgreSQL at {self._target.where} "
                    f"within {left_s:.1f} s; this client cannot hold leases without that connection"
                )

    def note(self, request: Request[Any], outcome: Any) -> None:
        """Update the tied claims after ``request`` has finished with ``outcome``."""
        if not self._target.ends_with_connection or request.op not in ("enter", "leave"):
            return
        if isinstance(outcome, Exception):
            return
        call: tuple[object, Sequence[bytes]] = request.body  # type: ignore[assignment]
        _, arguments = call
        claim = arguments[1].decode()  # both statements take the turnstile, and then the claim's id
        is_tied = request.op == "enter" and arguments[_TIED] == b"t"  # a mark is not, and never leaves
        if is_tied and outcome.state in (State.ADMITTED, State.WAITING):
            self._tied.add(claim)
        else:
            self._tied.discard(claim)

    def _report_unsure_claims(self) -> None:
        if self._listener is not None and self._listener.deliver is not None:
            for claim in list(self._tied):
                self._listener.deliver(Signal(model.UNSURE, claim))

    def close(self) -> None:
        if self._listener is not None:
            self._listener.close()
        if self._poller is not None:
            self._poller.close()
        self._opener.dismiss()

    def abandon(self) -> None:
        if self._listener is not None:
            self._listener.abandon()
