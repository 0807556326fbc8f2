"""The blocking link to ZooKeeper, and the base class that it shares with the one for asyncio.

All requests of a session use one socket. A batch of requests is sent in one write, and the caller is woken once for all
the replies.

All claims of a session expire together, so each TTL needs its own session. The main link serves the default ``ttl_s``,
and opens a further link for every other TTL.
"""

import functools
import math
import threading
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, Self, override

from ..._insides.interruptions import raise_interruption
from ..._runtime.threads import drive
from ..._transport.operations import ParallelOperations, operation_on, run_async
from ..._util.clock import SHORTEST_TIMEOUT_S, monotonic, now
from ..._util.contexts import run_side_by_side
from ...continuity import Continuity
from ...contract import LISTEN_S, Deliver, Request
from ...core.patience import NO_WAIT, replies_until
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from ...model import Turnstile
from ..common.own_thread import in_own_thread
from .cells import CellOperations
from .history import SeenWrites
from .pieces import Piece
from .requests import writes
from .session import ZooKeeperSession
from .state import Operation
from .target import ZooKeeperTarget
from .turnstile import TurnstileOperations
from .watcher import ClaimWatcher

REFUSAL_S = 0.125
"""How long an attempt with ``timeout_s=0`` waits for servers that refuse connections."""


@dataclass(slots=True)
class ClaimOperation:
    """An operation on a claim. It runs in the session for ``ttl_s``, or if that is 0, in the claim's own."""

    start: Callable[[TurnstileOperations], Operation[Any]]
    turnstile: Turnstile
    claim_id: str
    ttl_s: float = 0.0

    def __call__(self, link: ZooKeeperLinkBase) -> Operation[Any]:
        return self.start(link.turnstiles)


class ZooKeeperOperations(ParallelOperations):
    """A batch of ZooKeeper operations that run concurrently, so that their requests can be sent together."""

    def __init__(self, link: ZooKeeperLinkBase, requests: Sequence[Request[Any]]) -> None:
        self._wrote = [False] * len(requests)
        super().__init__(operation_on(link, request) for request in requests)

    def fail(self, error: Callable[[bool], HoldfastError]) -> None:
        """Abort the unfinished operations. The result of each is ``error(wrote)``, by whether it has sent a write."""
        for index, _ in self._counts:
            self.results[index] = error(self._wrote[index])
            self._operations[index].close()
        self.requests = []

    @override
    def _add(self, index: int, requests: Sequence[Any]) -> None:
        super()._add(index, requests)
        self._wrote[index] = self._wrote[index] or writes(requests)


class ZooKeeperLinkBase:
    """What both links to ZooKeeper share. They differ in how they wait, and the blocking one never suspends."""

    lifeline = None
    session_type = ZooKeeperSession

    def __init__(self, target: ZooKeeperTarget, namespace: str, continuity: Continuity, history: SeenWrites) -> None:
        self.session = self.session_type(target, namespace, continuity, history)
        self.state = self.session.state
        self.watcher = ClaimWatcher(self.session)
        self.turnstiles = TurnstileOperations(self.session, self.watcher)
        self.cells = CellOperations(self.state)
        self._namespace = namespace
        self._ttl_s = target.ttl_s
        # The links for other TTLs, by whole seconds.
        self._others: dict[int, Self] = {}
        self._closed = False

    @property
    def inbox(self) -> str:
        return self.state.inbox

    def _link_for(self, request: Request[Any]) -> Self:
        """Return the link whose session ``request`` belongs in."""
        operation = request.body
        if not isinstance(operation, ClaimOperation) or operation.ttl_s == self._ttl_s:
            return self
        if operation.ttl_s:
            return self._link_with_ttl(operation.ttl_s)
        # A leave has no TTL. It goes to the session that has the claim, or that may have it after a lost reply.
        name = operation.turnstile.address, operation.claim_id
        for link in list(self._others.values()):
            if link.state.own_claim(operation.turnstile, operation.claim_id) or name in link.state.unanswered:
                return link
        return self

    def _link_with_ttl(self, ttl_s: float) -> Self:
        """Return or create the link for ``ttl_s``. TTLs are rounded up, so that similar ones share a link."""
        if self._ttl_s - 1 < ttl_s <= self._ttl_s:
            return self
        length_s = math.ceil(ttl_s)
        with self.state.lock:
            link = self._others.get(length_s)
            if link is None:
                if self._closed:
                    # This closed link will refuse the request.
                    return self
                main = self.session
                new = type(self)(main.target.with_ttl(length_s), self._namespace, main.continuity, main.history)
                # A signal handler may have created a link for the same TTL in the meantime.
                link = self._others.setdefault(length_s, new)
                if self.state.deliver is not None:
                    link._listen(self.state.deliver, self.watcher.resync)
            return link

    async def _call[T](self, request: Request[T], timeout_s: float) -> T:
        until = monotonic() + timeout_s
        wrote = False
        if not self.session.is_usable():
            await self._connect([request], timeout_s)

        async def exchange(requests: Sequence[Any]) -> list[Any]:
            nonlocal wrote, until
            wrote = wrote or writes(requests)
            replies = await self._exchange(requests, until)
            if replies is None:
                self.session.on_timeout()
                raise self._timeout_error(timeout_s, wrote)
            if type(requests) is Piece:
                left_s = replies_until(request.give_up_at) - now()
                until = max(until, monotonic() + min(timeout_s, left_s))
            return replies

        return await run_async(operation_on(self, request), exchange)

    async def _call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        links: dict[ZooKeeperLinkBase, list[int]] = {}
        for position, request in enumerate(requests):
            links.setdefault(self._link_for(request), []).append(position)
        results: list[T | Exception] = [
            Unavailable("no request was sent to ZooKeeper, because the sending thread failed unexpectedly: try again")
        ] * len(requests)

        async def call(link: ZooKeeperLinkBase, positions: list[int]) -> None:
            replies = await link._call_together([requests[position] for position in positions], timeout_s)
            for position, reply in zip(positions, replies, strict=True):
                results[position] = reply

        calls = [call(link, positions) for link, positions in links.items()]
        # The sessions are served side by side, so that one broken connection does not delay the renewals of others.
        await (calls[0] if len(calls) == 1 else self._side_by_side(calls))
        return results

    async def _call_together[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        until = monotonic() + timeout_s
        try:
            if not self.session.is_usable():
                await self._connect(requests, timeout_s)
        except HoldfastError as error:
            raise_interruption(error)
            return [error] * len(requests)
        operations = ZooKeeperOperations(self, requests)
        while operations.requests:
            replies = await self._exchange(operations.requests, until)
            if replies is None:
                self.session.on_timeout()
                operations.fail(functools.partial(self._timeout_error, timeout_s))
            else:
                operations.receive(replies)
        return operations.results

    async def _connect(self, requests: Sequence[Request[Any]], timeout_s: float) -> None:
        until = monotonic() + timeout_s
        if any(request.give_up_at == NO_WAIT for request in requests):
            # kazoo retries refused connections by itself, so only its count tells them from a slow server.
            await self._open_session(min(timeout_s, REFUSAL_S))
            client = self.session.client
            if client is not None and client.handler.refusals >= len(client.hosts):
                raise self.session.connect_error(REFUSAL_S)
        await self._open_session(max(0.0, until - monotonic()))
        if not self.session.ready.is_set():
            self.session.on_timeout()
            raise self.session.connect_error(timeout_s)

    async def _open_session(self, timeout_s: float) -> None:
        """Wait until the session is open or cannot be opened, or for ``timeout_s``."""
        raise NotImplementedError

    async def _exchange(self, requests: Sequence[Any], until: float) -> list[Any] | None:
        """Send several requests at once. Return their replies, or None if they do not all arrive in time."""
        raise NotImplementedError

    async def _side_by_side(self, calls: Sequence[Coroutine[Any, Any, None]]) -> None:
        raise NotImplementedError

    def _end_sessions(self) -> None:
        with self.state.lock:
            self._closed = True
            others = [link.session.close for link in self._others.values()]
        run_side_by_side([self.session.close, *others], "holdfast-zookeeper-close")

    def _listen(self, deliver: Deliver, resync: Callable[[], None]) -> bool:
        if self.session.closed:
            raise Misuse("this client is closed")
        new = self.state.deliver is None
        self.state.deliver = deliver
        self.watcher.resync = resync
        if new and self.session.ready.is_set():
            for own in self.state.all_claims():
                self.watcher.check(own)
        for link in list(self._others.values()):
            link._listen(deliver, resync)
        return new

    def _watch(self, turnstile: Turnstile) -> Request[None]:
        if self.state.deliver is None:
            raise Misuse(
                "watch() needs listen() first: call listen() to set the function that receives the notifications"
            )

        def start(link: ZooKeeperLinkBase) -> Operation[None]:
            return link.watcher.watch(turnstile)

        return Request("watch", start)

    def abandon(self) -> None:
        for link in self._others.values():
            link.abandon()
        self._others.clear()
        self.watcher.reset()
        self.session.abandon()

    def _timeout_error(self, timeout_s: float, wrote: bool) -> HoldfastError:
        where = f"ZooKeeper at {self.session.target.where}"
        if wrote:
            return OutcomeUnknown(
                f"{where} did not confirm a request within {timeout_s:.1f} s; it may have been executed"
            )
        return Unavailable(f"{where} did not answer within {timeout_s:.1f} s")


class ZooKeeperLink(ZooKeeperLinkBase):
    """The connections of one client to a ZooKeeper ensemble, shared by all threads."""

    def call[T](self, request: Request[T], timeout_s: float) -> T:
        link = self._link_for(request)
        if link.session.is_read_by(threading.current_thread()):
            raise Misuse(
                "a finalizer (such as __del__) cannot wait for ZooKeeper, because it is running in the "
                "thread that reads ZooKeeper's replies: release locks in finalizers if you need to, but "
                "acquire them elsewhere"
            )
        return drive(link._call(request, timeout_s))

    def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        return drive(self._call_many(requests, timeout_s))

    @override
    async def _side_by_side(self, calls: Sequence[Coroutine[Any, Any, None]]) -> None:
        run_side_by_side([functools.partial(drive, call) for call in calls], "holdfast-call")

    def receives_replies(self) -> bool:
        """Return whether the caller is running in a ZooKeeper I/O thread. Waiting for a reply in
        that thread would deadlock.
        """
        thread = threading.current_thread()
        return self.session.is_read_by(thread) or any(link.receives_replies() for link in list(self._others.values()))

    @override
    async def _exchange(self, requests: Sequence[Any], until: float) -> list[Any] | None:
        arrived = threading.Lock()
        arrived.acquire()
        received: list[list[Any]] = []

        def done(replies: list[Any]) -> None:
            received.append(replies)
            arrived.release()

        self.session.exchange(requests, done)
        return received[0] if arrived.acquire(timeout=max(SHORTEST_TIMEOUT_S, until - monotonic())) else None

    @override
    async def _open_session(self, timeout_s: float) -> None:
        finished = threading.Event()
        in_own_thread(functools.partial(self.session.connect, finished.set))
        try:
            finished.wait(timeout_s)
        finally:
            self.session.cancel_connect(finished.set)

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        return self._listen(deliver, resync)

    def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        self.call(self._watch(turnstile), timeout_s)

    def unwatch(self, turnstile: Turnstile) -> None:
        self.watcher.unwatch(turnstile)

    def close(self) -> None:
        self._end_sessions()
