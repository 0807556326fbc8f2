"""Lets only a few duplicates of one `once` key wait for its lock. The others need no lock once the work is recorded."""

from collections.abc import Callable
from functools import partial

from ..._runtime.interface import Mailbox
from ...model import Turnstile
from ..contention.local_queue import NUDGE
from ..session import Session
from ..waiters import ListedCall

AT_LOCK = 8
"""So many calls of one client for one key go to the lock."""


class _Calls:
    def __init__(self) -> None:
        self.at_lock: set[object] = set()
        self.inside: dict[object, Mailbox] = {}


class Duplicates:
    """The running calls of one client, by their keys. A race between threads can only send a call more to the lock."""

    def __init__(self, session: Session) -> None:
        self._runtime = session.runtime
        self._waiters = session.waiters
        self._calls: dict[str, _Calls] = {}

    async def wait(self, key: str, call: object, until: float, count: Callable[[int], None]) -> bool:
        """Return False if ``call`` may go to the lock. Otherwise wait for another call's end, or ``until``.

        ``count`` is told of each change of the number that wait.
        """
        calls = self._calls.setdefault(key, _Calls())
        # This lists the call and then counts the others, while `end` removes one of those and then reads the list.
        mailbox = calls.inside[call] = self._runtime.mailbox()
        try:
            calls.at_lock.discard(call)  # a call that starts over has left the lock, and must not wait for itself
            is_forgotten = self._calls.get(key) is not calls  # then no `end` would wake this call
            if len(calls.at_lock) < AT_LOCK or is_forgotten or self._runtime.now() >= until:
                calls.at_lock.add(call)
                return False
            count(1)
            try:
                sleep = partial(self._sleep, mailbox, until)
                await self._waiters.count_during(sleep, Turnstile("lock", key, 1), 1, mailbox, is_blocked=True)
            finally:
                count(-1)
            return True
        finally:
            calls.inside.pop(call, None)

    async def _sleep(self, mailbox: Mailbox, until: float, waiter: ListedCall) -> None:
        # A call beyond its ``max_waiters`` raises nothing here. It starts over, since it may find a record by now.
        if not waiter.is_excess:
            await self._runtime.wait_signal(mailbox, until)

    def end(self, key: str, call: object, *, concerns_all: bool) -> None:
        """Wake the calls that may now go to the lock, or all if they will find a record or an outage."""
        calls = self._calls.get(key)
        if calls is None:
            return
        was_at_lock = call in calls.at_lock
        calls.at_lock.discard(call)
        room = AT_LOCK - len(calls.at_lock)
        wakes_all = concerns_all and was_at_lock
        if wakes_all or room > 0:
            for other in [*calls.inside][: None if wakes_all else room]:
                if mailbox := calls.inside.pop(other, None):
                    mailbox.post(NUDGE)
        if not calls.at_lock and not calls.inside:
            self._calls.pop(key, None)
