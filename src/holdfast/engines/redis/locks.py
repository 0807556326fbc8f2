"""The requests for exclusive locks on Redis.

Such a lock is in the newer, faster layout of `lock_scripts`, or in the older one of `scripts`. The first version of
holdfast can read only the older one, so locks keep it while any client may be running that version.

If the client guesses the wrong layout, the script says so. The client repeats the request for the other one, and tries
that first from then on.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from functools import partial

from ..._transport.redis.protocol import CHANNELS, FieldRemoval, ScriptCall, bulk
from ..._transport.redis.script import Script
from ...contract import Request
from ...errors import Misuse, Unavailable, shown
from ...model import Claim, ClaimStatus, Snapshot, State, Turnstile
from . import lock_scripts
from .keys import RedisKeys, RedisLockKeys
from .replies import STORED_IN_NEWER_FORMAT, parse_bool, parse_entered, parse_renewed, parse_snapshot

_YES, _NO = bulk("1"), bulk("0")

_OWN_NAMES = re.compile("each:|django:migrate:|store:.*:fill:")
"""Matches the names of holdfast's own locks: for batch jobs, Django migrations, and filling a key of a store."""

STORED_IN_OLDER_FORMAT = lock_scripts.OTHER

LAYOUT_VARIABLE = "HOLDFAST_REDIS_LOCK_LAYOUT"
"""Set to 1, this keeps locks in the older layout. It is no URL option, since the first version would reject that."""

MET_OLDER, MET_OLDER_AT_LOCK, EXPECTS_OLDER = bulk("1"), bulk("2"), bulk("3")
"""Flags that tell `scripts.ENTER` about clients of the first version of holdfast.

`MET_OLDER`: this client has seen some. `MET_OLDER_AT_LOCK`: the same, but it wants the newer layout for exclusive locks
once they are gone. `EXPECTS_OLDER`: it is configured to always expect them.
"""


def is_older_expected() -> bool:
    """Return whether HOLDFAST_REDIS_LOCK_LAYOUT is 1. Raises `Misuse` for any other non-empty value."""
    layout = os.environ.get(LAYOUT_VARIABLE, "")
    if layout not in ("", "1"):
        raise Misuse(
            f"{LAYOUT_VARIABLE} must be 1 or not set, not {shown(layout)}; unset this environment variable, "
            "unless you need the Redis lock format of holdfast's first version, which 1 selects"
        )
    return layout == "1"


def with_argument(call: ScriptCall, argument: bytes) -> ScriptCall:
    return ScriptCall(call.script, call.count + 1, call.rest + argument)


def is_exclusive(turnstile: Turnstile) -> bool:
    """Return whether the turnstile may use the newer layout. holdfast's own locks keep the older, for compatibility."""
    return (
        turnstile.kind == "lock"
        and turnstile.capacity == 1
        and not turnstile.announces
        and not _OWN_NAMES.match(turnstile.name)
    )


class LockCall(ScriptCall):
    """A call of a script in `lock_scripts`."""

    __slots__ = ("requests",)

    refusal = STORED_IN_OLDER_FORMAT

    requests: LockRequests

    def other(self) -> ScriptCall:
        """Return the same call for the older layout."""
        raise NotImplementedError

    def replacement(self) -> ScriptCall:
        self.requests.has_met_older = True
        return self.other()


class PlainLockCall(LockCall):
    """A call that leaves or looks at an exclusive lock."""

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
        """Parse the reply. Raises `Misuse` if other clients use the lock with another capacity."""
        if reply[:2] == b"1 " and reply[-4:] == b" 0 0":
            # The claim is admitted and nobody waits, so its release can be cheaper.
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
    """The command that releases a lock for which nobody waits. If it removes nothing, the full script is sent."""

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
    """A call for the older layout. If the lock is in the newer one, ``then`` is sent instead."""

    __slots__ = ("then",)

    refusal = STORED_IN_NEWER_FORMAT

    def __init__(self, call: ScriptCall, then: LockCall) -> None:
        super().__init__(call.script, call.count, call.rest)
        self.then = then

    def replacement(self) -> ScriptCall:
        self.then.requests.has_met_older = False
        return self.then


class LockRequests:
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
        self.enter_old_format, self._leave_old_format, self._look_old_format = enter, leave, look
        self._expects_older = expects_older
        self.has_met_older = self._expects_older
        """Whether other clients seem to run the first version of holdfast. If so, the older layout is tried first."""

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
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
        keys = self._keys.of_lock(turnstile.address)
        if keys.alone == claim_id and not tombstone and self.now() < keys.alone_until:
            return Request("leave", ReleaseAlone(self, keys, turnstile, claim_id), parse_bool)
        return Request("leave", self.leave_call(turnstile, claim_id, tombstone), parse_bool)

    def leave_call(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> ScriptCall:
        keys, id = self._keys.of_lock(turnstile.address), claim_id.encode()
        packed = b"%b$%d\r\n%b\r\n%b" % (keys.both, len(id), id, _YES if tombstone else _NO)
        other = partial(self._leave_old_format, turnstile, claim_id, tombstone)
        return self._first(PlainLockCall(lock_scripts.LEAVE_LOCK, 5, packed, self, other))

    def renew(self, batch: Sequence[tuple[Turnstile, Claim]]) -> Request[dict[str, ClaimStatus]]:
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
    """Encode the arguments of `lock_scripts.ENTER_LOCK`. ``way`` is its ARGV[4]."""
    ttl = _milliseconds(ttl_s)
    record = b"".join(map(_pack_raw, (ttl, _channel(inbox), owner.encode(), payload)))
    return bulk(ttl) + bulk(record) + bulk(way)


def _channel(inbox: str) -> bytes:
    return f"{CHANNELS}{inbox}".encode() if inbox else b""


def _milliseconds(seconds: float) -> bytes:
    return f"{seconds * 1000:.3f}".rstrip("0").rstrip(".").encode()


def _pack_raw(data: bytes) -> bytes:
    """Encode ``data`` as a MessagePack string."""
    size = len(data)
    if size < 32:
        return b"%c%b" % (0xA0 | size, data)
    if size < 1 << 16:
        return b"\xda" + size.to_bytes(2, "big") + data
    return b"\xdb" + size.to_bytes(4, "big") + data
