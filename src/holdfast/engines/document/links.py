"""The links to a backend, for threads and for asyncio. They carry out the steps of `LinkOperations`."""

import asyncio
import contextlib
import functools
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ..._insides.interruptions import raise_interruption
from ..._transport.operations import run, run_async
from ..._util import clock
from ..._util.chance import chance
from ..._util.contexts import daemon_thread, run_side_by_side
from ..._util.messages import get_logger
from ..._util.shortages import NoThread
from ..._util.thread_queue import ThreadQueue
from ...contract import LISTEN_S, Deliver, LostRaces, Request
from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ...model import NEVER_S, Turnstile
from ..common.own_thread import in_own_thread
from ..common.thread_pool import ThreadPool
from .advisory_waits import AdvisoryWaits
from .documents import Environment
from .following import Following
from .link_operations import LinkOperations
from .server_check import ServerCheck
from .steps import LEAST_CALL_S, Call, Sleep, Step, Steps, Wait
from .store import Document, DocumentStore, async_method, has_advisory_locks, supports_asyncio
from .timing import machine_id
from .tracers import call_without_new_trace, in_this_trace

log = get_logger("holdfast.document")

AT_ONCE = 8
"""How many requests of one batch are sent in parallel."""

BATCHES = 32
"""How many batches run at the same time: more than the waiters' renewals take, so that a holder's finds a thread."""


def call_backend(backend: DocumentStore, call: Call) -> Any:
    """Make a call, and return its result or its `HoldfastError`. An `OSError` is turned into one."""
    method = functools.partial(getattr(backend, call.method), *call.args, call.timeout_s)
    try:
        if backend.is_reentrant or threading.current_thread() is not threading.main_thread():
            return call_without_new_trace(method)
        return in_own_thread(in_this_trace(method))
    except (HoldfastError, OSError) as error:
        return _failure(backend, call, error)


def _failure(backend: DocumentStore, call: Call, error: HoldfastError | OSError) -> HoldfastError:
    raise_interruption(error)  # a time limit's TimeoutError must reach the caller, and not be retried
    if isinstance(error, HoldfastError):
        return error
    kind = OutcomeUnknown if call.method in ("write", "delete") else Unavailable
    return kind(f"{backend.name} did not answer: {error or type(error).__name__}")


def _log_unexpected(error: Exception) -> None:
    log.error("unexpected error in the background work for a document store", exc_info=error)


class DocumentLink:
    """One client's connection to a backend, shared by the threads of a process."""

    lifeline = None

    def __init__(self, backend: DocumentStore, namespace: str, inbox: str = "") -> None:
        self._backend = backend
        self._namespace = namespace
        self._start(inbox)

    def _start(self, inbox: str = "") -> None:
        self.inbox = inbox or os.urandom(6).hex()
        self._following = Following(self._backend, self._namespace, self._look)
        access = self._backend.access
        environment = Environment(
            clock=clock.now,
            wall=clock.wall,
            random=chance.random,
            machine=machine_id(),
            new_id=lambda: os.urandom(6).hex(),
            most_bytes=self._backend.most_bytes,
            write_every_s=self._backend.write_every_s,
            waits=self._backend.waits and self._following.watch is None,
            continuity=self._backend.continuity,
            note_progress=self._backend.continuity.note_progress,
            server=ServerCheck(access.hosts if access else (), self._backend.identity),
        )
        self.operations = LinkOperations(environment, self._namespace, self.inbox, _log_unexpected)
        self._unstarted: deque[Steps[None]] = deque()
        """The loops that find signals, until `listen` has found a thread for each."""
        self._calling: set[int] = set()
        """The threads that are inside `call`."""
        observed = self.operations.client.observed
        self._advisory_waits = AdvisoryWaits(self._backend, observed.ahead, self._look, self.operations.look_by)
        if has_advisory_locks(self._backend):
            observed.waker = self._advisory_waits
        if self._following.watch is not None:
            observed.follower = self._following

    def call[T](self, request: Request[T], timeout_s: float) -> T:
        operation = self.operations.call(request, timeout_s)
        thread = threading.get_ident()
        if thread in self._calling:  # a signal handler or a finalizer has interrupted another call
            return run(operation, lambda step: False if isinstance(step, Wait) else self._exchange(step))
        try:
            self._calling.add(thread)
            return run(operation, self._exchange)
        finally:
            self._calling.discard(thread)

    def _exchange(self, step: Step) -> Any:
        if isinstance(step, Call):
            if self.operations.is_closed:
                # The backend would open a new connection, and nobody would close it.
                return Unavailable("this client is closed")
            if self._advisory_waits.can_carry(step):
                return self._advisory_waits.carry(step, functools.partial(call_backend, self._backend))
            return call_backend(self._backend, step)
        if isinstance(step, Sleep):
            return time.sleep(step.pause_s)
        rings: ThreadQueue[None] = ThreadQueue()
        step.alarm.on_ring(lambda: rings.put(None))
        rings.wait(None if step.timeout_s == NEVER_S else step.timeout_s)
        return True

    def _look(self, turnstile: Turnstile, pushed: Document | None = None) -> None:
        self._run_in_background(self.operations.look(turnstile, pushed))

    def _run_in_background(self, operation: Steps[None]) -> None:
        """Run ``operation``, and pass it every error of the backend as a reply, so that no error ends a loop."""

        def exchange(step: Step) -> Any:
            try:
                return self._exchange(step)
            except Exception as error:
                return error
            finally:
                if isinstance(step, Call) and self.operations.is_closed:
                    self._backend.close()  # the call has outlasted `close`, and may have connected again

        run(operation, exchange)

    def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        until = clock.now() + timeout_s
        replies: list[Any] = [None] * len(requests)
        unsent = deque(enumerate(requests))

        def send() -> None:
            with contextlib.suppress(IndexError):  # another thread has taken the last one
                while unsent:
                    number, request = unsent.popleft()
                    try:
                        replies[number] = self.call(request, max(LEAST_CALL_S, until - clock.now()))
                    except Exception as error:
                        replies[number] = error

        run_side_by_side([send] * min(AT_ONCE, len(requests)), "holdfast-call")
        return replies

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        self._unstarted.extend(self.operations.listen(deliver, resync))
        is_new = False
        while True:
            try:
                loop = self._unstarted.popleft()
            except IndexError:
                return is_new
            try:
                daemon_thread(partial(self._run_in_background, loop), "holdfast-signals").start()
            except NoThread:
                self._unstarted.appendleft(loop)
                raise
            is_new = True

    def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        run(self.operations.watch(turnstile, timeout_s), self._exchange)

    def unwatch(self, turnstile: Turnstile) -> None:
        self.operations.client.observed.unwatch(turnstile)

    def close(self) -> None:
        run(self.operations.close(), self._exchange)
        self._advisory_waits.close()
        self._following.close()
        self._backend.close()

    def abandon(self) -> None:
        """Drop the connections that a forked child has inherited, without closing them."""
        self._backend.abandon()
        self._start()


class AsyncDocumentLink:
    """One client's link for an event loop. It calls the backend in threads, unless that has asyncio methods."""

    lifeline = None

    def __init__(self, backend: DocumentStore, namespace: str, inbox: str = "") -> None:
        self._link = DocumentLink(backend, namespace, inbox)
        self._backend = backend
        self._is_async = supports_asyncio(backend)
        if self._is_async:
            # Waiters poll, since releasing an advisory lock would block the event loop.
            self._link.operations.client.observed.waker = None
        self._threads = ThreadPool(AT_ONCE, "holdfast-document")
        # A release that waited behind the enters of other locks would keep its own lock taken meanwhile.
        self._enter_threads = ThreadPool(AT_ONCE, "holdfast-document")
        # Batches of lease renewals get their own thread pool, so that they never wait behind other calls.
        self._batch_threads = ThreadPool(BATCHES, "holdfast-batches")
        self._answered_at = -NEVER_S
        self._outage = ""  # why the last call failed, if the backend did not answer it

    @property
    def inbox(self) -> str:
        return self._link.inbox

    @property
    def blocking(self) -> DocumentLink:
        """The same client's link for threads."""
        return self._link

    async def _in_thread[T](self, function: Callable[..., T], *args: Any) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, function, *args)

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        if not self._is_async:
            threads = self._enter_threads if request.op == "enter" else self._threads
            loop = asyncio.get_running_loop()
            return await loop.run_in_executor(threads, self._call_in_turn, request, timeout_s, clock.now())
        return await run_async(self._link.operations.call(request, timeout_s), self._exchange)

    def _call_in_turn[T](self, request: Request[T], timeout_s: float, queued_at: float) -> T:
        """Make a call that has waited for a thread. The wait counts in an outage, but not behind calls that succeed."""
        if outage := self._outage:
            timeout_s -= clock.now() - max(queued_at, self._answered_at)
            if timeout_s <= 0:
                raise Unavailable(outage)
        outage = ""
        try:
            return self._link.call(request, timeout_s)
        except (Unavailable, OutcomeUnknown) as error:
            outage = "" if isinstance(error, LostRaces) else str(error)
            raise
        finally:
            self._outage = outage
            if not outage:
                self._answered_at = clock.now()

    async def _exchange(self, step: Step) -> Any:
        if isinstance(step, Sleep):
            return await asyncio.sleep(step.pause_s)
        if isinstance(step, Wait):
            rung = asyncio.Event()
            step.alarm.on_ring(rung.set)  # only tasks of this loop take turns
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(step.timeout_s):
                    await rung.wait()
            return True
        method = async_method(self._backend, step.method)
        if method is None:
            return await self._in_thread(call_backend, self._backend, step)
        try:
            return await method(*step.args, step.timeout_s)
        except (HoldfastError, OSError) as error:
            return _failure(self._backend, step, error)

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        if not self._is_async:
            loop = asyncio.get_running_loop()
            try:
                return await loop.run_in_executor(self._batch_threads, self._link.call_many, requests, timeout_s)
            except NoThread as error:
                return [error] * len(requests)
        at_once = asyncio.Semaphore(AT_ONCE)

        async def send(request: Request[T]) -> T | Exception:
            async with at_once:
                try:
                    return await self.call(request, timeout_s)
                except Exception as error:
                    return error

        return list(await asyncio.gather(*map(send, requests)))

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        return self._link.listen(deliver, resync, timeout_s)

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        await self._in_thread(self._link.watch, turnstile, timeout_s)

    async def unwatch(self, turnstile: Turnstile) -> None:
        self._link.unwatch(turnstile)

    async def close(self) -> None:
        try:
            await self._in_thread(self._link.close)
        except NoThread:
            self._link.close()
        self.end_threads()

    def end_threads(self) -> None:
        self._threads.shutdown(wait=False)
        self._enter_threads.shutdown(wait=False)
        self._batch_threads.shutdown(wait=False)

    def abandon(self) -> None:
        self._link.abandon()
