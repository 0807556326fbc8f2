"""Building the Redis requests that acquire, renew and release exclusive locks.

Exclusive locks can be stored in two formats. The newer, faster one is described in `lock_scripts`. The older one is the
format that semaphores use. The first version of holdfast can read only the older format. So locks keep that format
while any client may be running that version.

The client cannot know in advance which format a lock has. If it guesses wrong, the Lua script says so, and the client
repeats the request for the other format. It then tries that format first in later requests.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from functools import partial

from ...contract import Request
from ...errors import Misuse, Unavailable, shown
from ...model import Claim, ClaimStatus, Snapshot, State, Turnstile
from . import lock_scripts
from .keys import RedisKeys, RedisLockKeys
from .protocol import CHANNELS, FieldRemoval, ScriptCall, bulk
from .replies import STORED_IN_NEWER_FORMAT, parse_bool, parse_entered, parse_renewed, parse_snapshot
from .scripts import Script

_YES, _NO = bulk("1"), bulk("0")

_OWN_NAMES = re.compile("each:|django:migrate:|store:.*:fill:")
"""Matches the names of the locks that holdfast takes for its own use.

It takes them for batch jobs, for Django migrations, and while computing a missing value for its key-value store.
"""

STORED_IN_OLDER_FORMAT = lock_scripts.OTHER
"""The reply with which a Lua script says "this lock is stored in the older Redis format,
the one that semaphores use".
"""

LAYOUT_VARIABLE = "HOLDFAST_REDIS_LOCK_LAYOUT"
"""The name of an environment variable. Setting it to 1 stores locks in the older Redis format, which the first
version of holdfast can read.

This is not a URL option, because that version would reject a URL with an unknown option.
"""

MET_OLDER, MET_OLDER_AT_LOCK, EXPECTS_OLDER = bulk("1"), bulk("2"), bulk("3")
"""Flags for the Lua script that acquires a lock (`scripts.ENTER`). They tell it about old clients, meaning those that
run the first version of holdfast.

`MET_OLDER`: this client has seen old clients on the server.

`MET_OLDER_AT_LOCK`: it has seen old clients, but wants to return to the faster format for
exclusive locks once they are gone.

`EXPECTS_OLDER`: the user has configured this client to always expect old clients.
"""


def is_older_expected() -> bool:
    """Return whether the environment variable HOLDFAST_REDIS_LOCK_LAYOUT is set to 1.

    That setting makes this client store locks in the Redis format of holdfast's first version. Raises `Misuse` for
    any other non-empty value.
    """
    layout = os.environ.get(LAYOUT_VARIABLE, "")
    if layout not in ("", "1"):
        raise Misuse(
            f"{LAYOUT_VARIABLE} must be 1 or not set, not {shown(layout)}; unset this environment variable, "
            "unless you need the Redis lock format of holdfast's first version, which 1 selects"
        )
    return layout == "1"


def with_argument(call: ScriptCall, argument: bytes) -> ScriptCall:
    """Return a copy of the Lua script call ``call`` with ``argument`` appended. The argument must already
    be in the Redis wire format.
    """
    return ScriptCall(call.script, call.count + 1, call.rest + argument)


def is_exclusive(turnstile: Turnstile) -> bool:
    """Return whether the lock ``turnstile`` is an application's exclusive lock, and not, for example, a semaphore.

    Only such locks may use the newer, faster storage format in Redis. holdfast's internal locks keep the old format, to
    stay compatible with its first version.
    """
    return (
        turnstile.kind == "lock"
        and turnstile.capacity == 1
        and not turnstile.announces
        and not _OWN_NAMES.match(turnstile.name)
    )


class LockCall(ScriptCall):
    """A call of a Lua script that acquires, renews or releases an exclusive lock."""

    __slots__ = ("requests",)

    refusal = STORED_IN_OLDER_FORMAT

    requests: LockRequests

    def other(self) -> ScriptCall:
        """Return a fallback for this Lua script call, to send if Redis turns out to store the lock in
        holdfast's older data format.
        """
        raise NotImplementedError

    def replacement(self) -> ScriptCall:
        self.requests.has_met_older = True
        return self.other()


class PlainLockCall(LockCall):
    """A Lua script call that releases an exclusive lock on Redis, or lists its holder and waiters."""

    __slots__ = ("_build_other",)

    def __init__(
        self, script: Script, count: int, rest: bytes, requests: LockRequests, build_other: Callable[[], ScriptCall]
    ) -> None:
        super().__init__(script, count, rest)
        self.requests = requests
        self._build_other = build_other

    def other(self) -> ScriptCall:
        return self._build_other()


class EnterCall(LockCall):
    """The Redis call that acquires a lock, or joins its queue."""

    __slots__ = ("claim", "keys", "nowait", "ready", "turnstile")

    def __init__(
        self, requests: LockRequests, keys: RedisLockKeys, turnstile: Turnstile, claim: Claim, nowait: bool
    ) -> None:
        self.requests = requests
        self.keys = keys
        self.turnstile = turnstile
        self.claim = claim
        self.nowait = nowait
        self.script = lock_scripts.ENTER_LOCK
        self.count = 7
        id = claim.id.encode()
        self.rest = b"%b$%d\r\n%b\r\n%b" % (keys.both, len(id), id, keys.arguments)
        self.ready = b"*9\r\n%b%b" % (self.script.by_sha, self.rest)

    def other(self) -> ScriptCall:
        return self.requests.enter_old_format(self.turnstile, self.claim, self.nowait)

    def parse(self, reply: bytes) -> ClaimStatus:
        """Parse Redis's reply to a request to acquire an exclusive lock.

        Raises `Misuse` if other clients have configured the same lock to allow several holders.
        """
        if reply[:2] == b"1 " and reply[-4:] == b" 0 0":
            # This reply from Redis means that we got the lock and nobody else is waiting. Record that, because the
            # release can be cheaper when there is no waiter to wake.
            keys, claim = self.keys, self.claim
            keys.alone, keys.alone_until, keys.queues = claim.id, self.requests.now() + claim.ttl_s, False
            return ClaimStatus(State.ADMITTED, int(reply[2:-4]))
        if reply in (STORED_IN_NEWER_FORMAT, STORED_IN_OLDER_FORMAT):
            raise Unavailable(
                f"the lock request failed, because the storage format of {self.turnstile.address} in Redis "
                "changed during the request; this can happen when different versions of holdfast share a "
                "lock; try again"
            )
        status = parse_entered(self.turnstile, reply)
        self.keys.queues = status.state is State.WAITING
        return status


class ReleaseAlone(FieldRemoval):
    """The Redis command that releases a lock for which no other client waits."""

    # If other clients are waiting, or the lease has ended, this command is not enough, and the full script for leaving
    # the queue is sent instead.

    __slots__ = ("claim_id", "ready", "requests", "turnstile")

    def __init__(self, requests: LockRequests, keys: RedisLockKeys, turnstile: Turnstile, claim_id: str) -> None:
        self.requests = requests
        self.turnstile = turnstile
        self.claim_id = claim_id
        id = claim_id.encode()
        self.rest = b"%b$%d\r\nl%b\r\n" % (keys.lock, len(id) + 1, id)
        self.ready = b"*3\r\n$4\r\nHDEL\r\n" + self.rest

    def replacement(self) -> ScriptCall:
        return self.requests.leave_call(self.turnstile, self.claim_id, False)


class OlderCall(ScriptCall):
    """A Lua script call for a lock that Redis stores in holdfast's older data format.

    If the lock turns out to be in the newer format, a fallback call is sent instead. That call
    is the attribute ``then``.
    """

    __slots__ = ("then",)

    refusal = STORED_IN_NEWER_FORMAT

    def __init__(self, call: ScriptCall, then: LockCall) -> None:
        super().__init__(call.script, call.count, call.rest)
        self.then = then

    def replacement(self) -> ScriptCall:
        self.then.requests.has_met_older = False
        return self.then


class LockRequests:
    """Builds the requests to Redis that acquire, renew and release exclusive locks."""

    def __init__(
        self,
        keys: RedisKeys,
        enter: Callable[[Turnstile, Claim, bool], ScriptCall],
        leave: Callable[[Turnstile, str, bool], ScriptCall],
        look: Callable[[Turnstile], ScriptCall],
        *,
        now: Callable[[], float],
        expects_older: bool,
    ) -> None:
        self.now = now
        self._keys = keys
        # Old releases of holdfast store locks in a different format in Redis. To share locks with such clients, we
        # acquire, release and inspect them through these three functions.
        self.enter_old_format, self._leave_old_format, self._look_old_format = enter, leave, look
        self._expects_older = expects_older
        self.has_met_older = self._expects_older
        """Whether other clients seem to be running the first version of holdfast. If so, this client first tries that
        version's Redis storage format when it requests a lock.
        """

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
        """Build the Redis request that acquires an exclusive lock, or joins its queue if another client holds it.

        - ``turnstile``: the lock.
        - ``claim``: the details of this attempt, such as its id and TTL.
        - ``nowait``: do not join the queue.
        """
        keys = self._keys.of_lock(turnstile.address)
        about = ("1" if nowait else "2" if keys.queues else "0", *claim[2:])
        if about != keys.last:
            keys.arguments, keys.last = _pack_arguments(*about), about
        call = EnterCall(self, keys, turnstile, claim, nowait)
        if self.has_met_older or self._expects_older:
            older = with_argument(call.other(), EXPECTS_OLDER if self._expects_older else MET_OLDER_AT_LOCK)
            return Request("enter", OlderCall(older, call), call.parse)
        return Request("enter", call, call.parse)

    def leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> Request[bool]:
        """Build the Redis request that releases the lock ``turnstile``, or stops waiting for it.

        ``claim_id`` is the id under which the lock was requested. If ``tombstone`` is true, Redis remembers the
        release, so that a delayed request with that id cannot take the lock.
        """
        keys = self._keys.of_lock(turnstile.address)
        if keys.alone == claim_id and not tombstone and self.now() < keys.alone_until:
            return Request("leave", ReleaseAlone(self, keys, turnstile, claim_id), parse_bool)
        return Request("leave", self.leave_call(turnstile, claim_id, tombstone), parse_bool)

    def leave_call(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> ScriptCall:
        """Build the Lua script call that releases the exclusive lock ``turnstile``.

        ``claim_id`` is the id under which the lock was requested. If ``tombstone`` is true, Redis remembers the
        release, so that a delayed request with that id cannot take the lock.
        """
        keys, id = self._keys.of_lock(turnstile.address), claim_id.encode()
        packed = b"%b$%d\r\n%b\r\n%b" % (keys.both, len(id), id, _YES if tombstone else _NO)
        other = partial(self._leave_old_format, turnstile, claim_id, tombstone)
        return self._first(PlainLockCall(lock_scripts.LEAVE_LOCK, 5, packed, self, other))

    def renew(self, batch: Sequence[tuple[Turnstile, Claim]]) -> Request[dict[str, ClaimStatus]]:
        """Return the request that renews the leases of several locks."""
        packed = [bulk(b"%d" % len(batch))]
        packed += [self._keys.pack_lock(turnstile.address) for turnstile, _ in batch]
        for _, claim in batch:
            ttl = _milliseconds(claim.ttl_s)
            packed += (bulk(claim.id), bulk(ttl), bulk(_pack_raw(ttl) + _pack_raw(_channel(claim.inbox))))
        body = ScriptCall(lock_scripts.RENEW_LOCKS, 1 + 4 * len(batch), b"".join(packed))
        return Request("renew", body, parse_renewed([claim.id for _, claim in batch]))

    def look(self, turnstile: Turnstile) -> Request[Snapshot]:
        packed = bulk("1") + self._keys.of_lock(turnstile.address).lock
        call = PlainLockCall(lock_scripts.LOOK_LOCK, 2, packed, self, partial(self._look_old_format, turnstile))
        return Request("look", self._first(call), partial(parse_snapshot, turnstile))

    def _first(self, call: LockCall) -> ScriptCall:
        return OlderCall(call.other(), call) if self.has_met_older else call


def _pack_arguments(way: str, ttl_s: float, inbox: str, owner: str, payload: bytes) -> bytes:
    """Encode the arguments of the Lua script that acquires an exclusive lock.

    ``way`` is "1" if the client will not wait. It is "2" if the client expects to wait, so the script can skip its
    shortcut for a free lock. Otherwise it is "0".

    ``inbox`` is the client's address for notifications. ``owner`` is the client's name, and ``payload`` is user
    data to store with the lock.
    """
    ttl = _milliseconds(ttl_s)
    record = b"".join(map(_pack_raw, (ttl, _channel(inbox), owner.encode(), payload)))
    return bulk(ttl) + bulk(record) + bulk(way)


def _channel(inbox: str) -> bytes:
    return f"{CHANNELS}{inbox}".encode() if inbox else b""


def _milliseconds(seconds: float) -> bytes:
    return f"{seconds * 1000:.3f}".rstrip("0").rstrip(".").encode()


def _pack_raw(data: bytes) -> bytes:
    """Encode ``data`` as a MessagePack string, for holdfast's Lua scripts on the Redis server to decode."""
    size = len(data)
    if size < 32:
        return b"%c%b" % (0xA0 | size, data)
    if size < 1 << 16:
        return b"\xda" + size.to_bytes(2, "big") + data
    return b"\xdb" + size.to_bytes(4, "big") + data
