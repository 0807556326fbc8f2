"""One call of `acquire` on a `RedisLock`: it asks, waits in the queue, and asks again."""

import contextlib
import itertools
import math
import secrets
import uuid
import weakref
from collections import deque
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from .._clients.common_client import whoami
from .._runtime.interface import Mailbox
from .._util import forks
from .._util.clock import monotonic
from ..engines.redis import plain_lock_scripts
from ..engines.redis.plain_lock_layout import CHECK_S, TURN_S, VALUE_SUFFIX, WAITER_S
from ..hooks import Hook
from ..hooks.event import OUTAGE, EventKind
from ..model import CHECK, GONE, Claim, Signal
from . import calls, grants
from .events import Events, report_detached
from .holding import HeldKey
from .inboxes import Inbox
from .runtime import LockRuntime

LEAVE_S = 0.25
"""How long an interrupted call waits until it has left the queue. After that, the request goes on in the background."""

_leavers = weakref.WeakKeyDictionary[object, deque[Mailbox]]()
"""The interrupted waiters of each pool, which leave their queues one after the other."""
forks.in_child(_leavers.clear)


class AcquireTerms(NamedTuple):
    """What one call of `acquire` asks for."""

    client: calls.RedisClient
    keys: calls.ClientKeys
    value: bytes
    timeout_s: float | None
    sleep_s: float
    wait_s: float
    """How long to wait for the lock. This is 0 for a single try, and infinite without a limit."""
    hooks: tuple[Hook, ...]
    try_plainly: Callable[[bytes], Awaitable[bool] | bool]
    """The lock's ``do_acquire``, which sets the key as redis-py does."""
    is_plain: bool
    """Whether to use only ``try_plainly``."""


class _QueuePlace(NamedTuple):
    """The server's reply to a waiter."""

    ticket: int
    polls: int
    left_ms: int
    """When to ask at the latest, as when the lock expires or the turn ends. This is negative without such a time."""


class _Identity:
    """How this process names itself and its acquisitions."""

    def __init__(self) -> None:
        self._counter = itertools.count(1)
        self.renew()

    def renew(self) -> None:
        self._prefix = secrets.token_hex(8)
        self.owner = whoami()

    def new_id(self) -> str:
        forks.check()
        return f"{self._prefix}-{next(self._counter)}"


_identity = _Identity()
forks.in_child(_identity.renew)


def new_value(*, is_plain: bool) -> bytes:
    """Return a value for a lock's key, of the form that redis-py gives it."""
    value = uuid.uuid4().hex
    if is_plain:  # the queue has to leave room for this caller, as for one of redis-py
        return value.encode()
    return (value[: -len(VALUE_SUFFIX)] + VALUE_SUFFIX).encode()


class AcquireCall:
    """One call of `acquire`."""

    def __init__(self, runtime: LockRuntime, terms: AcquireTerms) -> None:
        self._id = _identity.new_id()
        self._runtime = runtime
        self._terms = terms
        self._give_up_at = monotonic() + terms.wait_s
        self._mailbox = runtime.mailbox()
        self._place: _QueuePlace | None = None
        """The last reply, while this call is in the queue."""
        self._ticket: int | None = None
        """This call's rank in the queue. It is kept while the call polls beside the queue."""
        self._is_asking = False
        self._fencing_token: int | None = None
        self._events: Events | None = None
        if terms.hooks:
            report_detached()
            claim = Claim(self._id, 1, terms.timeout_s or math.inf, owner=_identity.owner)
            self._events = Events(terms.hooks, terms.keys.shown_name, claim)

    async def run(self, lock: object) -> HeldKey | None:
        """Return the holding, or None if the lock stayed taken. Raises the errors of redis-py."""
        mailboxes = self._runtime.inboxes.mailboxes
        try:
            # A signal may come before the reply that it follows.
            mailboxes[self._id] = self._mailbox
            if not await self._wait_for_lock():
                self._report("gave_up" if self._terms.wait_s else "refused")
                return None
            if self._events is not None:
                self._events.token = self._fencing_token or 0
            self._report("held")
            return HeldKey(self._terms.value, grants.remember(lock, self._fencing_token), self._events)
        except BaseException as error:
            self._report("gave_up", f"{OUTAGE}{error}" if calls.is_client_error(error) else "")
            # After an error of Redis, another request would fail too. The place in the queue expires by itself.
            if not calls.is_client_error(error) and not isinstance(error, GeneratorExit):
                await self._leave()
            raise
        finally:
            mailboxes.pop(self._id, None)

    async def _wait_for_lock(self) -> bool:
        terms = self._terms
        can_hear = True
        is_first_try = True
        while True:
            asked_at = monotonic()
            # The last try passes the queue. So a free lock is never refused, even if a dead waiter has its turn.
            is_last_try = asked_at >= self._give_up_at
            self._is_asking = True
            try:
                if await self._ask(queues=can_hear and not is_last_try):
                    return True
            except Exception as error:
                # A signal has a waiter ask at a moment when redis-py's would sleep, and need no connection.
                if is_first_try or is_last_try or not calls.is_pool_full(error):
                    raise
                self._place = None
            self._is_asking = False
            is_first_try = False
            if is_last_try:
                return False
            self._report("waiting")
            if terms.is_plain or calls.is_refused(terms.client):
                await self._pause(terms.sleep_s)
                continue
            inbox = await self._runtime.inboxes.inbox_for(terms.client, terms.keys.name)
            # A waiter that hears no signals would hold up the whole queue at each turn. So it polls beside the queue.
            can_hear = inbox.retry_at is None
            await self._pause(self._next_pause_s(inbox, asked_at))

    async def _ask(self, *, queues: bool) -> bool:
        """Try to take the lock. If that fails, keep a place in the queue with ``queues``, or else give it up."""
        terms = self._terms
        if not terms.is_plain and not calls.is_refused(terms.client):
            try:
                reply = await self._run_script(queues)
            except Exception as error:
                if not calls.is_refusal(error):
                    raise
                calls.note_refusal(terms.client, error)
            else:
                if isinstance(reply, list):
                    self._place = _QueuePlace(*reply)  # pyright: ignore[reportUnknownArgumentType]
                    self._ticket = self._place.ticket
                    return False
                if isinstance(reply, int):  # a mock of the client returns something else
                    self._place = None
                    self._fencing_token = reply or None
                    return reply > 0
        self._place = None
        return await calls.result_of(terms.try_plainly(terms.value))

    async def _run_script(self, queues: bool) -> object:
        terms = self._terms
        ttl_ms = int(terms.timeout_s * 1000) if terms.timeout_s else b""
        channel = self._runtime.inboxes.channel if queues else b""
        arguments = [terms.value, ttl_ms, self._id.encode(), _identity.owner.encode(), channel, terms.keys.extra_length]
        if self._ticket is not None:
            arguments.append(self._ticket)
        return await calls.run(terms.client, plain_lock_scripts.ACQUIRE, terms.keys.all, *arguments)

    def _next_pause_s(self, inbox: Inbox, asked_at: float) -> float:
        sleep_s = self._terms.sleep_s
        if self._place is None:
            return sleep_s
        if inbox.retry_at is not None:
            return 0.0  # the next request leaves the queue
        if inbox.opened_at is None:
            return min(sleep_s, TURN_S / 2)
        if inbox.opened_at > asked_at:
            return 0.0  # the turn may have come before the subscription
        if not self._place.polls:
            return CHECK_S
        ends_in_s = math.inf if self._place.left_ms < 0 else (self._place.left_ms + 1) / 1000
        return min(sleep_s, CHECK_S, ends_in_s)

    async def _pause(self, pause_s: float) -> None:
        """Wait until it is time to ask again, or until a signal says that this waiter's turn has come."""
        began_at = monotonic()
        until = min(began_at + pause_s, self._give_up_at)
        while True:
            signal = await self._runtime.wait(self._mailbox, max(0.0, until - monotonic()))
            if signal is None or signal.kind != CHECK:
                return
            # This waiter has to poll now. It keeps its own rhythm, since many may get this signal at the same moment.
            period_s = min(self._terms.sleep_s, TURN_S)
            if period_s <= 0:
                return
            now = monotonic()
            until = min(until, now + period_s - (now - began_at) % period_s)

    async def _leave(self) -> None:
        """Give up the place in the queue, and the lock if an interrupted request has taken it."""
        terms = self._terms
        if terms.is_plain or calls.is_refused(terms.client):
            return
        done = self._runtime.mailbox()

        async def leave() -> None:
            try:
                with contextlib.suppress(Exception):  # the caller is about to get the interruption
                    await self._send_leave()
            finally:
                done.post(Signal(GONE))

        # The interruption may be the caller's own time limit for a server that hangs, so it must not wait for long.
        leaving = leave()
        try:
            self._runtime.spawn(leaving, "holdfast-redis-lock-leave")
        except RuntimeError:  # no thread can start, and the caller must still get its interruption
            leaving.close()
        else:
            await self._runtime.wait(done, LEAVE_S)

    async def _send_leave(self) -> None:
        """Send the request after those of other interrupted waiters, since many are often cancelled together."""
        terms = self._terms
        leavers = _leavers.setdefault(calls.pool_of(terms.client), deque())
        mailbox = self._runtime.mailbox()
        leavers.append(mailbox)
        try:
            # An interrupted request has just given back a connection, and may have taken the lock. It goes at once.
            must_wait = leavers[0] is not mailbox and not self._is_asking
            if must_wait and await self._runtime.wait(mailbox, WAITER_S) is None:
                return  # the place has expired
            await calls.run(terms.client, plain_lock_scripts.LEAVE, terms.keys.all, self._id)
        finally:
            leavers.remove(mailbox)
            with contextlib.suppress(IndexError):
                leavers[0].post(Signal(CHECK))

    def _report(self, kind: EventKind, why: str = "") -> None:
        if self._events is not None:
            self._events.report(kind, why)
