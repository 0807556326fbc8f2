"""Watches on etcd keys. All watches of a client share one connection and one gRPC stream.

Each watch starts at the revision at which its keys were read. After a reconnect, it resumes from the last revision that
it reported. Events can be lost then, if etcd has compacted its history. So after every reconnect, the watch's callback
is told to read the keys again.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ..._transport.grpc.call import Http2Call
from ..._util.chance import chance
from ..._util.clock import monotonic
from ..._util.contexts import in_empty_context
from ..._util.messages import get_logger
from ..._util.pauses import GrowingPause
from ...errors import HoldfastError, Unavailable
from .calls import AsyncEtcdCalls
from .connection import SharedEtcdConnection
from .members import MemberAttempts
from .replies import WatchEvent, watch_response
from .requests import WATCH, KeyRange, unwatch, watch

RECONNECT_PAUSE = GrowingPause(0.02, 2.0)

log = get_logger("holdfast.etcd")

type WatchCallback = Callable[[list[WatchEvent] | None], None]
"""Called with the events of a watch, or with None if events may have been missed."""

CONNECT_S = 5.0
PING_S = 10.0
"""The seconds between two keep-alive pings to etcd. etcd refuses more frequent pings. If nothing at all arrives between
two pings, the connection counts as dead.
"""

MAX_REVISION = 1 << 62
"""Stands in for a watch's starting revision if a proxy does not report that, or if the cluster may have been
restored. The watch may then have missed changes at any revision.
"""


@dataclass(eq=False, slots=True)
class KeyWatch:
    """A watch on a range of keys in etcd."""

    id: int
    keys: KeyRange
    revision: int  # the first etcd revision to report, or 0 to start from now on
    callback: WatchCallback
    deletes_only: bool
    started: asyncio.Future[None]
    complete_from: int = field(init=False)  # every change after this etcd revision has been or will be reported
    _first: int = field(init=False)  # the `revision` that the watch was made with
    _starts: int = 0  # how often etcd was asked to start it

    def __post_init__(self) -> None:
        self._first = self.revision
        self.complete_from = self.revision - 1

    def start_request(self) -> bytes:
        self._starts += 1
        return watch(self.id, self.keys, 0 if self._starts_from_now else self.revision, self.deletes_only)

    @property
    def reports_old_events(self) -> bool:
        """Whether the watch was made without a revision, so that `on_events` drops no event as too old."""
        return not self._first

    @property
    def _starts_from_now(self) -> bool:
        # A watch for deletions tells a waiter that a lock is free, so it must be fast. Start it at the current
        # revision, because etcd delays events by up to 100 ms on watches that start in the past. A resumed watch
        # continues where it stopped.
        return self.deletes_only and self._starts == 1

    def on_started(self, revision: int) -> None:
        """Note that etcd has started the watch at ``revision``, and tell the callback if events may be missing."""
        # A watch that was restarted, or begins at an earlier revision than the keys were read at, may be on a restored
        # cluster. The same revisions mean other changes there.
        from_now = self._starts_from_now
        is_doubtful = self._starts > 1 or (from_now and revision < self.revision - 1)
        missed = is_doubtful or (from_now and revision >= self.revision)
        if missed:
            # A watch can silently skip changes from before it started (etcd-io/etcd#18089).
            self.complete_from = MAX_REVISION if is_doubtful else revision
        if from_now or not self.revision:
            self.revision = max(self.revision, revision + 1)
        if not self.started.done():
            self.started.set_result(None)
        if missed:
            self.callback(None)

    def on_events(self, events: list[WatchEvent], revision: int) -> None:
        """Pass the events on, except those from before the watch began, and resume after ``revision`` next time."""
        self.revision = revision + 1
        if new := [event for event in events if event.kv.changed >= self._first]:
            self.callback(new)


class KeyWatches:
    """All watches of one client. They share a connection, and restart after a reconnect."""

    def __init__(self, calls: AsyncEtcdCalls, loop: asyncio.AbstractEventLoop) -> None:
        self._calls = calls
        self._loop = loop
        self._ids = itertools.count()
        self._watches: dict[int, KeyWatch] = {}
        self._connection: SharedEtcdConnection | None = None
        self._call: Http2Call | None = None
        self._refusal = ""  # why etcd refused a watch, which mostly is an expired login
        self._task: asyncio.Task[None] | None = None
        self._pause_ended = asyncio.Event()
        self._is_closed = False

    def add(self, keys: KeyRange, revision: int, callback: WatchCallback, *, deletes_only: bool = False) -> KeyWatch:
        """Start and return a watch from ``revision`` on, or from now on if that is 0."""
        new = KeyWatch(
            next(self._ids), keys, revision, callback, deletes_only=deletes_only, started=self._loop.create_future()
        )
        self._watches[new.id] = new
        # The application may have cancelled the task, with all others of its loop.
        if not self._is_closed and (self._task is None or self._task.done()):
            self._task = in_empty_context(self._loop.create_task, self._run(), name="holdfast-etcd-signals")
        else:
            self._send(new.start_request)
        return new

    def remove(self, watch: KeyWatch) -> None:
        # A watch that was removed before may have left its id to another.
        if self._watches.get(watch.id) is watch:
            del self._watches[watch.id]
            self._send(lambda: unwatch(watch.id))

    def _send(self, message: Callable[[], bytes]) -> None:
        if self._connection is not None and self._call is not None:
            self._connection.send(self._call, message())

    def follow_member(self) -> None:
        """Close the connection if the client has switched to another member, so that the watches move there too."""
        if self._connection is not None and self._connection.member != self._calls.members.current:
            self._connection.close()

    def end_pause(self) -> None:
        """Reconnect now if the watches are between two attempts, since a request has reached etcd."""
        self._pause_ended.set()

    async def _pause_until_reached(self, pause_s: float) -> None:
        self._pause_ended.clear()  # the failed attempt may have reached etcd itself
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(pause_s):
                await self._pause_ended.wait()

    async def _run(self) -> None:
        """Keep all watches on etcd keys running, and reconnect after each failure."""
        members = self._calls.members
        failures = 0
        while True:
            began = monotonic()
            member = members.current
            self._refusal = ""
            try:
                await self._watch()
            except HoldfastError as error:
                log.info("the connection for watches on etcd was lost; reconnecting: %s", error)
            finally:
                was_down = self._connection is None
                self._connection = self._call = None
            if not self._refusal:
                members.failed(member, "the connection of the watches broke")
            if monotonic() - began > CONNECT_S:
                failures = 0
            pause_s = RECONNECT_PAUSE.jittered_s(failures, chance.random())
            # If only the watches fail, each attempt makes the requests connect anew, which must not end the pause.
            await (self._pause_until_reached(pause_s) if was_down else asyncio.sleep(pause_s))
            failures += 1

    async def _watch(self) -> None:
        """Connect to etcd, start all watches, and wait until the connection is lost."""
        connection = await self._calls.connect(MemberAttempts(self._calls.members, monotonic() + CONNECT_S))
        ended: asyncio.Future[Http2Call] = self._loop.create_future()
        ends: set[asyncio.Future[Any]] = {ended, connection.lost}
        call = connection.open_stream(WATCH, self._on_message, ended.set_result)
        # etcd's gRPC proxy ignores the ids that a client asks for, and counts the watches of each stream from 0.
        self._watches = dict(enumerate(self._watches.values()))
        self._ids = itertools.count(len(self._watches))
        for id, each in self._watches.items():
            each.id = id
            connection.send(call, each.start_request())
        self._connection = connection
        self._call = call
        try:
            while not ended.done():
                sent_at = monotonic()
                connection.ping()
                await asyncio.wait(ends, timeout=PING_S)
                if connection.lost.done():
                    raise Unavailable("the connection broke")
                if not ended.done() and connection.received_at < sent_at:
                    connection.fail(TimeoutError())
                    raise Unavailable(f"etcd did not answer a ping within {PING_S:g} s")
        finally:
            connection.cancel(call)
        if "auth" in call.text or "permission" in call.text:
            self._fail(call.text)
        raise Unavailable(self._refusal or call.text or "etcd ended the watches")

    def _on_message(self, message: bytes) -> None:
        response = watch_response(message)
        watch = self._watches.get(response.watch)
        if watch is None:
            if response.created and response.canceled:  # a watch that etcd refuses at once has no id
                self._fail(response.reason)
        elif response.canceled:
            if response.compacted:
                self._restart(watch)
            else:
                self._fail(response.reason)
        elif response.created and watch.reports_old_events and 0 < response.revision < watch.revision - 1:
            # etcd reports a lower revision than this watch has already seen, so it has lost
            # data. Start the watch again.
            self._restart(watch)
        elif response.created:
            watch.on_started(response.revision)
        elif response.events:
            watch.on_events(response.events, response.revision)

    def _restart(self, watch: KeyWatch) -> None:
        """Restart a watch from the current revision, because etcd has compacted or lost those that it needed."""
        self.remove(watch)
        # Use a new id, because etcd refuses to reuse the old one until it has finished canceling the old watch.
        watch.id = next(self._ids)
        watch.revision = 0
        self._watches[watch.id] = watch
        # Before the callback, which may add or remove watches. They must start in the order of their ids.
        self._send(watch.start_request)
        watch.callback(None)

    def _fail(self, reason: str) -> None:
        """Have all watches start again with a new login. The connection stays, since renewals may be using it."""
        self._refusal = f"etcd refused a watch: {reason or 'no reason given'}"
        self._calls.members.drop_login()
        if self._call is not None:
            self._call.end()

    async def close(self) -> None:
        self._is_closed = True
        self._watches.clear()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
