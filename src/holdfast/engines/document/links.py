"""Connects one client to a database that stores locks as JSON documents.

`DocumentLink` is for threaded code, and `AsyncDocumentLink` is for asyncio.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import queue
import random
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

from ... import clock
from ...contract import LISTEN_S, Deliver, Request
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from ...messages import get_logger
from ...model import NEVER_S, Turnstile
from ...thread_queue import ThreadQueue
from ..common.operations import run, run_async
from ..common.own_thread import in_own_thread
from .bells import signals_in
from .client import DocumentClient
from .documents import Environment
from .following import Following
from .line import Line
from .names import inbox_key, key_of
from .steps import Call, Pause, Step, Steps, WriteTurn
from .store import Document, DocumentStore
from .timing import machine_id
from .write_turns import WriteTurns

T = TypeVar("T")

log = get_logger("holdfast.document")

AT_ONCE = 8
"""The maximum number of requests from one batch that a client sends to the database in parallel."""

LOOK_S = 5.0
"""The timeout, in seconds, for background requests to the database, such as polling a lock's queue."""

WAIT_S = 30.0
"""The timeout, in seconds, of one blocking database call that waits for notifications from other clients.
The call is then repeated.
"""

CLOSE_S = 1.0
"""The most seconds that a client spends, when it is closed, on deleting empty lock queues from the database."""


def call_store(store: DocumentStore, call: Call, timeout_s: float) -> Any:
    """Execute ``call``, a method name with arguments, on a document store, and return the result.

    If the method raises a `HoldfastError`, return that exception instead of raising it. An `OSError` is returned as
    `OutcomeUnknown` for a write or deletion, and otherwise as `Unavailable`.
    """
    method = functools.partial(getattr(store, call.method), *call.args, timeout_s)
    try:
        if store.is_reentrant or threading.current_thread() is not threading.main_thread():
            return method()
        return in_own_thread(method)
    except (HoldfastError, OSError) as error:
        return _failure(store, call, error)


def _failure(store: DocumentStore, call: Call, error: HoldfastError | OSError) -> HoldfastError:
    if isinstance(error, HoldfastError):
        return error
    kind = OutcomeUnknown if call.method in ("write", "delete") else Unavailable
    return kind(f"{store.name} did not answer: {error or type(error).__name__}")


class DocumentLink:
    """One client's connection to a document store, shared by the threads of a process."""

    lifeline = None

    def __init__(self, store: DocumentStore, namespace: str) -> None:
        self._store = store
        self._namespace = namespace
        self._start()

    def _start(self) -> None:
        self.inbox = os.urandom(6).hex()
        self._random = random.Random().random  # a private generator, since the application may seed the global one
        self._following = Following(
            self._store, lambda turnstile: key_of("queue", self._namespace, turnstile.address), self._receive
        )
        self._waits = self._store.waits and not self._following.is_possible
        environment = Environment(
            clock.now,
            clock.wall,
            self._random,
            machine_id(),
            lambda: os.urandom(6).hex(),
            self._store.most_bytes,
            self._store.write_every_s,
            self._waits,
        )
        self.client = DocumentClient(environment, self._namespace, self.inbox, self._nudge)
        self._resync: Callable[[], None] = lambda: None
        self._nudges: ThreadQueue[None] = ThreadQueue()
        self._sleeps_until = NEVER_S
        self._threads: list[threading.Thread] = []
        self._closed = False
        self._turns = WriteTurns()
        self._line = Line(self._store.advisory_locks, self.client.news.ahead, self._look_at)
        if type(self._store).advisory_locks is not DocumentStore.advisory_locks:
            self.client.news.line = self._line
        if self._following.is_possible:
            self.client.news.follower = self._following

    def call(self, request: Request[T], timeout_s: float) -> T:
        if self._closed:
            raise Misuse("this client is closed")
        reply: T = self._run(functools.partial(request.body, self.client), timeout_s)
        if request.op == "leave" and not self._threads and self.client.next_cleanup_at() <= clock.now():
            self._clear_away(timeout_s)
        return request.parse(reply)

    def _clear_away(self, timeout_s: float) -> None:
        """Delete one lock queue that this client has left empty, so that unused queues do not pile up in the database.

        Database errors are ignored.
        """
        with contextlib.suppress(HoldfastError):
            self._run(self.client.clear_away, timeout_s)

    def _run(self, operation: Callable[[float], Steps[T]], timeout_s: float) -> T:
        """Run the generator function ``operation`` with a time limit of ``timeout_s`` seconds, and return its result.

        The generator yields steps, such as "call the store" or "sleep", and this method carries them out.
        """
        until = clock.now() + timeout_s

        def exchange(step: Step) -> Any:
            left_s = until - clock.now()
            if isinstance(step, WriteTurn):
                # Threads take turns writing to a lock's queue. Wait for this thread's turn for at most half of the
                # remaining time, to leave the rest for the write itself.
                return turn.enter_context(self._turns.take(step.address, left_s / 2, is_urgent=step.is_urgent))
            if isinstance(step, Pause):
                return time.sleep(max(0.0, min(step.pause_s, left_s)))
            return call_store(self._store, step, max(0.001, left_s))

        with contextlib.ExitStack() as turn:
            return run(operation(until), exchange)

    def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        until = clock.now() + timeout_s
        replies: list[Any] = [None] * len(requests)
        numbers = iter(range(len(requests)))
        # A non-reentrant mutex is safe here, even with signal handlers. It is held only for `next(numbers)`, a C call
        # that no Python signal handler can interrupt.
        mutex = threading.Lock()

        def send() -> None:
            while True:
                with mutex:
                    number = next(numbers, None)
                if number is None:
                    return
                try:
                    replies[number] = self.call(requests[number], max(0.001, until - clock.now()))
                except Exception as error:
                    replies[number] = error

        helpers = [threading.Thread(target=send, daemon=True) for _ in range(min(AT_ONCE, len(requests)) - 1)]
        for helper in helpers:
            helper.start()
        send()
        for helper in helpers:
            helper.join()
        return replies

    # The following methods notify the client when its locks change.

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        if self.client.news.deliver is not None:
            return False
        self.client.news.deliver, self._resync = deliver, resync
        loops = [self._look] + [self._hear] * self._waits
        self._threads = [threading.Thread(target=loop, name="holdfast-news", daemon=True) for loop in loops]
        for thread in self._threads:
            thread.start()
        return True

    def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        self._run(functools.partial(self.client.watch, turnstile), timeout_s)

    def unwatch(self, turnstile: Turnstile) -> None:
        self.client.news.unwatch(turnstile)

    def _nudge(self, look_at: float) -> None:
        if look_at < self._sleeps_until:
            self._sleeps_until = look_at
            self._nudges.put(None)

    def _look(self) -> None:
        """Poll the queues of the locks that this client holds or waits for, and notify the client of
        changes, until it is closed.
        """
        client = self.client
        while not self._closed and client is self.client:
            # `_sleeps_until` tells other threads when we will wake up by ourselves. Set it to "never" while we compute
            # the new time. Any thread that adds work meanwhile then knows that it must wake us.
            self._sleeps_until = NEVER_S
            self._sleeps_until = until = min(client.news.next_at(), client.next_cleanup_at())
            with contextlib.suppress(queue.Empty):
                self._nudges.get(None if until == NEVER_S else max(0.0, until - clock.now()))
            for turnstile in client.news.due():
                self._look_at(turnstile)
            if client.next_cleanup_at() <= clock.now():
                self._clear_away(LOOK_S)

    def _look_at(self, turnstile: Turnstile) -> None:
        """Read a lock's queue from the database once, and pass any changes on to the code that
        holds or waits for the lock.

        ``turnstile`` identifies the lock. Errors are logged, not raised.
        """
        try:
            self._run(functools.partial(self.client.look, turnstile), LOOK_S)
        except HoldfastError as error:
            log.debug("cannot read the queue of %s to check who holds or waits for it: %s", turnstile.address, error)
        except Exception:
            log.exception(
                "unexpected error while reading the queue of clients that hold or wait for %s", turnstile.address
            )

    def _receive(self, turnstile: Turnstile, document: Document | None) -> None:
        """Handle a change event from the database for a lock's queue.

        ``document`` is the queue's new content, or None if the queue was deleted. A deletion event has no version
        number, so we cannot tell whether it is stale. We therefore read the queue again after a deletion.
        """
        if document is None:
            self._look_at(turnstile)
            return
        try:
            self.client.receive(turnstile, document)
        except HoldfastError as error:
            log.debug("the queue of %s could not be read: %s", turnstile.address, error)

    def _hear(self) -> None:
        """Receive notifications from other clients, such as "lock granted", until the connection is closed. They arrive
        in this client's inbox, which is a record in the database.
        """
        client, key = self.client, inbox_key(self.inbox)
        while not self._closed and client is self.client:
            found = call_store(self._store, Call("wait", (key, None)), WAIT_S)
            if isinstance(found, Document):
                for signal in signals_in(found):
                    client.news.hear(signal)
                found = call_store(self._store, Call("delete", (key, found.version)), LOOK_S)
            if isinstance(found, Exception) and not self._closed:
                log.debug("cannot receive lock notifications from the document store, will try again: %s", found)
                time.sleep(0.5 + self._random())
                self._resync()

    def close(self) -> None:
        until = clock.now() + CLOSE_S
        while not self._closed and self.client.next_cleanup_at() <= clock.now() < until:
            self._clear_away(until - clock.now())
        self._closed = True
        self._nudges.put(None)
        self._line.close()
        self._following.close()
        self._store.close()

    def abandon(self) -> None:
        """Drop the connections that a forked child process inherited. The parent process can still use them."""
        self._store.abandon()
        self._start()


class AsyncDocumentLink:
    """One client's connection to a store of documents, shared by the tasks of an event loop."""

    # Calls to the document store run in a thread pool, unless the store has asyncio methods (see `DocumentStore`).

    lifeline = None

    def __init__(self, store: DocumentStore, namespace: str) -> None:
        self._link = DocumentLink(store, namespace)
        self._store = store
        self._is_async = hasattr(store, "read_async")
        if self._is_async:
            # Make the client poll while it waits for a lock. The alternative, blocking on a database advisory lock,
            # would stall the event loop.
            self._link.client.news.line = None
        self._turns: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()
        self._at_once = asyncio.Semaphore(AT_ONCE)
        self._threads = ThreadPoolExecutor(AT_ONCE, "holdfast-document")
        # Batches of lease renewals get their own thread pool, so that they never wait behind other calls.
        self._batch_threads = ThreadPoolExecutor(AT_ONCE, "holdfast-batches")

    @property
    def inbox(self) -> str:
        return self._link.inbox

    async def _in_thread(self, function: Callable[..., T], *args: Any) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, function, *args)

    async def call(self, request: Request[T], timeout_s: float) -> T:
        if not self._is_async:
            return await self._in_thread(self._link.call, request, timeout_s)
        until = clock.now() + timeout_s

        async def exchange(step: Step) -> Any:
            left_s = max(0.001, until - clock.now())
            if isinstance(step, WriteTurn):
                return await self._take_turn(step.address, left_s / 2, turn)
            if isinstance(step, Pause):
                return await asyncio.sleep(min(step.pause_s, left_s))
            method = getattr(self._store, f"{step.method}_async", None)
            if method is None:
                return await self._in_thread(call_store, self._store, step, left_s)
            try:
                return await method(*step.args, left_s)
            except (HoldfastError, OSError) as error:
                return _failure(self._store, step, error)

        with contextlib.ExitStack() as turn:
            return request.parse(await run_async(request.body(self._link.client, until), exchange))

    async def _take_turn(self, address: str, timeout_s: float, turn: contextlib.ExitStack) -> None:
        """Wait for this task's turn to update the database record of the lock named ``address``. Other tasks of this
        client then wait until the caller closes the exit stack ``turn``.

        After ``timeout_s`` seconds, go ahead anyway. That is safe, because taking turns only reduces
        compare-and-swap conflicts.
        """
        lock = self._turns.setdefault(address, asyncio.Lock())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await lock.acquire()
                turn.callback(lock.release)

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        if not self._is_async:
            loop = asyncio.get_running_loop()
            return await loop.run_in_executor(self._batch_threads, self._link.call_many, requests, timeout_s)

        async def send(request: Request[T]) -> T | Exception:
            async with self._at_once:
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
        await self._in_thread(self._link.close)
        self._threads.shutdown(wait=False)
        self._batch_threads.shutdown(wait=False)

    def abandon(self) -> None:
        self._link.abandon()
