"""What a `RedisLock` does while it is held, beyond redis-py: it keeps its fencing token, and may renew itself."""

import os
import weakref
from collections.abc import Sequence
from typing import Any

from .._runtime.interface import Mailbox
from .._util.messages import get_logger
from ..engines.redis import plain_lock_scripts
from ..hooks.event import EventKind
from ..model import CHECK, GONE, Signal
from . import calls
from .events import Events, detach_later
from .grants import Grant
from .runtime import LockRuntime

log = get_logger("holdfast.redis_lock")

LOST = "its key has expired, or was deleted or released elsewhere"


class HeldKey:
    """One acquisition by this process. It is kept beside redis-py's token, and so for each thread by default."""

    def __init__(self, value: bytes, grant: Grant, events: Events | None) -> None:
        self.value = value
        """What redis-py calls the token: the value of the lock's key."""
        self.grant = grant
        self._events = events
        self._pid = os.getpid()
        self._renewer: Mailbox | None = None
        self.is_renewed = False

    def report(self, kind: EventKind, why: str = "") -> None:
        if self._events is not None and self._pid == os.getpid():
            self._events.report(kind, why)

    def start_renewal(
        self, runtime: LockRuntime, client: calls.RedisClient, keys: calls.ClientKeys, ttl_s: float
    ) -> None:
        self._renewer = runtime.mailbox()
        self.is_renewed = True
        renewal = _Renewal(self, client, keys, ttl_s)
        runtime.spawn(renewal.run(runtime, self._renewer), "holdfast-redis-lock-renewal")

    def renew_now(self) -> None:
        if self.is_renewed and self._renewer is not None and self._pid == os.getpid():
            self._renewer.post(Signal(CHECK))

    def stop_renewal(self) -> None:
        if self.is_renewed:
            self.is_renewed = False
            if self._renewer is not None and self._pid == os.getpid():
                self._renewer.post(Signal(GONE))

    def __del__(self) -> None:
        if self._events is not None and self._pid == os.getpid():
            detach_later(self._events)


class _Renewal:
    """Renews a lock until it is released or lost, or until no code can release it any more."""

    def __init__(self, holding: HeldKey, client: calls.RedisClient, keys: calls.ClientKeys, ttl_s: float) -> None:
        # The holding is collected with its lock object, and with the thread that has acquired a thread-local lock.
        self._holding = weakref.ref(holding)
        self._value = holding.value
        self._client = client
        self._keys = keys
        self._ttl_s = ttl_s
        self._has_failed = False

    async def run(self, runtime: LockRuntime, mailbox: Mailbox) -> None:
        while True:
            await runtime.wait(mailbox, self._ttl_s / (10 if self._has_failed else 3))
            if not self._is_wanted():
                return
            try:
                is_held = await calls.with_all_keys_or_one(self._client, self._keys, self._send)
            except Exception as error:  # not every error of a cluster is a `RedisError`
                self._note_failure(error)
                continue
            self._has_failed = False
            self._note_reply(bool(is_held))

    async def _send(self, keys: Sequence[object]) -> Any:
        return await calls.run(self._client, plain_lock_scripts.RENEW, keys, self._value, int(self._ttl_s * 1000))

    def _is_wanted(self) -> bool:
        holding = self._holding()
        return holding is not None and holding.is_renewed

    def _note_failure(self, error: Exception) -> None:
        holding = self._holding()
        if holding is not None and not self._has_failed:
            log.warning("the renewal of the lock %s has failed, and is repeated: %s", self._keys.shown_name, error)
            holding.report("unsure", str(error))
        self._has_failed = True

    def _note_reply(self, is_held: bool) -> None:
        holding = self._holding()
        # A release ends the renewals before it sends anything. So a key that it has deleted does not count as lost.
        if holding is None or not holding.is_renewed:
            return
        if is_held:
            holding.report("renewed")
        else:
            holding.is_renewed = False
            log.warning("the lock %s is lost: %s", self._keys.shown_name, LOST)
            holding.report("lost", LOST)
