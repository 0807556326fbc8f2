"""Turns changes of etcd keys into signals.

A waiter watches only the keys of the claims that block it, so a release wakes nobody needlessly. The first waiter
watches for the deletion of any claim, including its own, and so can tell without another request that it is admitted.
"""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Sequence
from typing import Any

from ... import model
from ...contract import Deliver
from ...errors import Unavailable
from ...model import Signal, State, Turnstile
from .calls import AsyncEtcdCalls
from .checks import ClaimChecks, KeyCondition, admission_conditions, waiting_conditions
from .queue import ClaimQueue
from .replies import WatchEvent
from .requests import KeyRange, under
from .state import LinkState, OwnClaim
from .watches import KeyWatch, KeyWatches, WatchCallback


def _runs_here(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


class ClaimWatcher:
    """The watcher of a link's claims and turnstiles. It runs on ``loop``, but any thread may call its methods."""

    def __init__(
        self,
        state: LinkState,
        calls: AsyncEtcdCalls,
        loop: asyncio.AbstractEventLoop,
        deliver: Deliver,
    ) -> None:
        self._state = state
        self._calls = calls
        self._loop = loop
        # A blocking link makes this in a thread that ends at once, and whose id a thread of the application may get.
        self._loop_thread = threading.get_ident() if _runs_here(loop) else 0
        self._watches = KeyWatches(calls, loop)
        # The watches on whole queues, by address.
        self._turnstiles: dict[str, KeyWatch] = {}
        self._checks = ClaimChecks(state, calls, loop, self._on_result)
        state.stop_watching = lambda own: self._on_loop(self._end_watches, own) if own.watches else None
        state.deliver = deliver
        calls.members.on_connect = lambda: self._on_loop(self._watches.end_pause)

    def _on_loop(self, step: Callable[..., None], *args: Any) -> None:
        """Call a function on the event loop, from any thread."""
        if threading.get_ident() == self._loop_thread:
            step(*args)
            return
        with contextlib.suppress(RuntimeError):  # the event loop may be closed already
            self._loop.call_soon_threadsafe(step, *args)

    def follow_member(self) -> None:
        """Move the watches to the member that the link now uses."""
        self._on_loop(self._watches.follow_member)

    def watch_waiting(self, own: OwnClaim, queue: ClaimQueue) -> None:
        """Watch the blockers of a waiting claim, and signal its admission."""
        self._on_loop(self._watch_waiting, own, queue)

    def _watch_waiting(self, own: OwnClaim, queue: ClaimQueue) -> None:
        queued = queue.at(own.key, own.token)
        if queued is None or not self._state.has(own):
            return
        blockers = queue.blockers(queued)
        for key in own.watches.keys() - {blocker.key for blocker in blockers}:
            self._end_watch(own, key)
        own.waits_if = waiting_conditions(own, blockers)
        own.seen = queue.revision
        is_last = len(blockers) == 1 and queue.fits_without(queued, blockers[0])
        for key in [blocker.key for blocker in blockers if blocker.key not in own.watches]:
            admitted_if = admission_conditions(own, queued, queue, key, is_last)
            if is_last and queue.is_next(queued):
                watched = own.keys.claims
                callback = self._on_deletion_for_first(own, key, admitted_if)
            else:
                watched = KeyRange(key)
                callback = self._on_deletion(own, key, admitted_if)
            own.watches[key] = self._watches.add(watched, queue.revision + 1, callback, deletes_only=True)
        self._watches.follow_member()

    def _on_deletion(self, own: OwnClaim, blocker: bytes, admitted_if: Sequence[KeyCondition]) -> WatchCallback:
        def on_events(events: list[WatchEvent] | None) -> None:
            if events is not None:
                own.admitted_if = admitted_if
                own.waits_if = ()
                self._end_watch(own, blocker)
            self._checks.check(own)

        return on_events

    def _on_deletion_for_first(
        self, own: OwnClaim, blocker: bytes, admitted_if: Sequence[KeyCondition]
    ) -> WatchCallback:
        # The claim is admitted when `blocker` is deleted, unless its own key was deleted before. etcd keeps events in
        # order only within one watch, so one watch covers both keys.
        check = self._on_deletion(own, blocker, admitted_if)

        def on_events(events: list[WatchEvent] | None) -> None:
            deleted = {event.kv.key for event in events or ()}
            if own.key in deleted:
                self._on_gone(own)
            elif blocker in deleted and own.seen >= own.watches[blocker].complete_from:
                # The watch has missed nothing since the claim was last seen, so its own key still exists.
                self._on_admitted(own)
            elif blocker in deleted or events is None:
                check(events)

        return on_events

    def watch_admitted(self, own: OwnClaim, revision: int) -> None:
        """Watch an admitted claim, and signal when it is gone or wanted after ``revision``."""
        if not own.wanted and not own.keys.turnstile.announces and own.keys.base not in own.watches:
            self._on_loop(self._watch_admitted, own, revision)

    def _watch_admitted(self, own: OwnClaim, revision: int) -> None:
        base = own.keys.base
        if base in own.watches or not self._state.has(own):
            return
        self._end_watches(own)

        def on_events(events: list[WatchEvent] | None) -> None:
            # Two events matter: the deletion of the claim's own key, and a write to another key, which may want it.
            if events is None or any(
                event.deleted if event.kv.key == own.key else not event.deleted for event in events
            ):
                self._checks.check(own)

        own.watches[base] = self._watches.add(under(base), revision + 1, on_events)
        self._watches.follow_member()

    def _end_watches(self, own: OwnClaim) -> None:
        for key in list(own.watches):
            self._end_watch(own, key)

    def _end_watch(self, own: OwnClaim, key: bytes) -> None:
        if watch := own.watches.pop(key, None):
            self._watches.remove(watch)

    def _on_result(self, own: OwnClaim, result: State | ClaimQueue) -> None:
        if isinstance(result, ClaimQueue):
            self._on_queue(own, result)
        elif result is State.ADMITTED and self._state.has(own):
            self._on_admitted(own)

    def _on_queue(self, own: OwnClaim, queue: ClaimQueue) -> None:
        if not self._state.has(own):
            return
        queued = queue.at(own.key, own.token)
        if queued is None:
            self._on_gone(own)
        elif not queue.is_admitted(queued):
            self._watch_waiting(own, queue)
        else:
            if queue.is_wanted(queued) and not own.wanted:
                own.wanted = True
                self._state.deliver(Signal(model.WANTED, own.id))
            was_waiting = own.keys.base not in own.watches  # only a holder watches all keys of the turnstile
            if was_waiting:
                self._on_admitted(own)
            elif own.wanted:
                self._end_watches(own)

    def _on_admitted(self, own: OwnClaim) -> None:
        own.admitted = True
        self._end_watches(own)
        if self._state.has(own):
            # A renewal finds out whether the vanished leases mean a loss, before it tells of the admission.
            kind = model.CHECK if self._state.vanished else model.ADMITTED
            self._state.deliver(Signal(kind, own.id))

    def _on_gone(self, own: OwnClaim) -> None:
        if self._state.has(own) and not own.leaving:
            self._state.remove(own)
            self._state.deliver(Signal(model.GONE, own.id))

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        """Signal every change of the queue. Raises `Unavailable` if etcd does not confirm the watch in time."""
        address = turnstile.address
        watch = self._turnstiles.get(address)
        if watch is None:
            claims = self._state.keys_of(turnstile).claims
            changed = Signal(model.CHANGED, address)
            watch = self._turnstiles[address] = self._watches.add(
                claims, 0, lambda events: self._state.deliver(changed)
            )
        try:
            async with asyncio.timeout(timeout_s):
                await asyncio.shield(watch.started)
        except TimeoutError:
            raise Unavailable(f"etcd did not confirm the watch on {address} within {timeout_s:g} s") from None

    def unwatch(self, turnstile: Turnstile) -> None:
        self._on_loop(self._unwatch, turnstile.address)

    def _unwatch(self, address: str) -> None:
        if watch := self._turnstiles.pop(address, None):
            self._watches.remove(watch)

    async def close(self) -> None:
        await self._checks.close()
        await self._watches.close()
        await self._calls.close()

    def abandon(self) -> None:
        """Drop the connection that a forked child process inherited. The parent process can still use it."""
        self._calls.abandon()
        _abandoned.append(self)


_abandoned: list[ClaimWatcher] = []
"""Watchers of the parent, kept in a forked child so that no destructor touches the parent's event loop."""
