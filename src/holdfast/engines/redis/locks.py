"""The requests for exclusive locks on Redis, in the layout that `first_release` chooses."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache, partial

from ..._transport.redis.protocol import CHANNELS, ScriptCall, bulk
from ...contract import Request
from ...errors import Unavailable
from ...model import Claim, ClaimStatus, Snapshot, State, Turnstile
from . import lock_scripts
from .first_release import IN_NEWER_LAYOUT, IN_OLDER_LAYOUT, LayoutChoice, LockCall
from .keys import RedisKeys, RedisLockKeys
from .replies import parse_bool, parse_entered, parse_renewed, parse_snapshot

_ONE = _YES = bulk("1")
_NO = bulk("0")


class EnterCall(LockCall):
    __slots__ = ("claim", "keys", "nowait", "ready", "requests", "turnstile")

    def __init__(
        self, requests: LockRequests, keys: RedisLockKeys, turnstile: Turnstile, claim: Claim, nowait: bool
    ) -> None:
        self.requests = requests
        self.choice = requests.choice
        self.keys = keys
        self.turnstile = turnstile
        self.claim = claim
        self.nowait = nowait
        self.script = lock_scripts.ENTER_LOCK
        self.count = 9
        id = claim.id.encode()
        arguments = requests.pack_arguments("1" if nowait else "2" if keys.queues else "0", *claim[2:])
        self.rest = b"%b$%d\r\n%b\r\n%b" % (keys.three, len(id), id, arguments)
        self.ready = b"*11\r\n%b%b" % (self.script.by_sha, self.rest)

    def older(self) -> ScriptCall:
        return self.requests.enter_older(self.turnstile, self.claim, self.nowait)

    def parse(self, reply: bytes) -> ClaimStatus:
        """Parse the reply. Raises `Misuse` if other clients use the lock with another capacity."""
        if reply[:2] == b"1 " and reply[-4:] in (b" 0 0", b" 0 1"):
            # The claim is admitted and nobody waits, so its release can be cheaper.
            keys, claim, now = self.keys, self.claim, self.requests.now()
            keys.used_once = reply[-1:] == b"1" and now >= keys.alone_until
            keys.alone, keys.alone_until, keys.queues = claim.id, now + claim.ttl_s, False
            return ClaimStatus(State.ADMITTED, int(reply[2:-4]))
        if reply in (IN_NEWER_LAYOUT, IN_OLDER_LAYOUT):
            raise Unavailable(
                f"the request failed, because the storage format of {self.turnstile.address} in Redis "
                "changed during the request; this can happen when different versions of holdfast share a "
                "lock; try again"
            )
        status = parse_entered(self.turnstile, reply)
        self.keys.queues = status.state is State.WAITING
        return status


class ReleaseAlone(ScriptCall):
    """A plain HDEL that releases a lock for which nobody waits. If it removes nothing, the full script is sent."""

    __slots__ = ("claim_id", "ready", "requests", "turnstile")

    refusal = 0

    def __init__(self, requests: LockRequests, keys: RedisLockKeys, turnstile: Turnstile, claim_id: str) -> None:
        self.requests = requests
        self.turnstile = turnstile
        self.claim_id = claim_id
        id = claim_id.encode()
        self.rest = b"%b$%d\r\nl%b\r\n" % (keys.lock, len(id) + 1, id)
        self.ready = b"*3\r\n$4\r\nHDEL\r\n" + self.rest

    def by_sha(self) -> bytes:
        return b"*3\r\n$4\r\nHDEL\r\n" + self.rest

    by_text = by_sha

    def replacement(self) -> ScriptCall:
        return self.requests.leave_call(self.turnstile, self.claim_id, False)


class DeleteCall(ScriptCall):
    """A call that does what ``release`` does, and deletes the lock's hash too."""

    __slots__ = ("release",)

    refusal = 0

    def __init__(self, release: ReleaseAlone) -> None:
        super().__init__(lock_scripts.DELETE_LOCK, 3, _ONE + release.rest)
        self.release = release

    def replacement(self) -> ScriptCall:
        return self.release.replacement()


class LockRequests:
    """``enter``, ``leave`` and ``look`` build the calls for the older layout."""

    def __init__(
        self,
        keys: RedisKeys,
        enter: Callable[[Turnstile, Claim, bool], ScriptCall],
        leave: Callable[[Turnstile, str, bool], ScriptCall],
        look: Callable[[Turnstile], ScriptCall],
        *,
        now: Callable[[], float],
        choice: LayoutChoice,
    ) -> None:
        self.now = now
        self._keys = keys
        self.choice = choice
        self.pack_arguments = lru_cache(maxsize=1 << 10)(_pack_arguments)
        self.enter_older, self._leave_older, self._look_older = enter, leave, look

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
        keys = self._keys.of_lock(turnstile.address)
        call = EnterCall(self, keys, turnstile, claim, nowait)
        return Request("enter", self.choice.first_enter(call), call.parse)

    def leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> Request[bool]:
        keys = self._keys.of_lock(turnstile.address)
        # Threads share `keys` without a mutex, but the server decides: the field exists only while this claim is alone.
        # A plain command cannot see that a lease has expired, or write a tombstone.
        if keys.alone == claim_id and not tombstone and self.now() < keys.alone_until:
            release = ReleaseAlone(self, keys, turnstile, claim_id)
            deletes = keys.used_once and self._keys.has_one_last_token(turnstile.address)
            return Request("leave", DeleteCall(release) if deletes else release, parse_bool)
        return Request("leave", self.leave_call(turnstile, claim_id, tombstone), parse_bool)

    def leave_call(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> ScriptCall:
        keys, id = self._keys.of_lock(turnstile.address), claim_id.encode()
        packed = b"%b$%d\r\n%b\r\n%b" % (keys.both, len(id), id, _YES if tombstone else _NO)
        older = partial(self._leave_older, turnstile, claim_id, tombstone)
        return self.choice.first(LockCall(lock_scripts.LEAVE_LOCK, 5, packed, self.choice, older))

    def renew(self, batch: Sequence[tuple[Turnstile, Claim]]) -> Request[dict[str, ClaimStatus]]:
        packed = [bulk(b"%d" % len(batch))]
        packed += [self._keys.pack_lock(turnstile.address) for turnstile, _ in batch]
        for _, claim in batch:
            ttl = _milliseconds(claim.ttl_s)
            packed += (bulk(claim.id), bulk(ttl), bulk(_pack_raw(ttl) + _pack_raw(_channel(claim.inbox))))
        body = ScriptCall(lock_scripts.RENEW_LOCKS, 1 + 4 * len(batch), b"".join(packed))
        return Request("renew", body, parse_renewed([claim.id for _, claim in batch]))

    def look(self, turnstile: Turnstile) -> Request[Snapshot]:
        packed = _ONE + self._keys.of_lock(turnstile.address).lock
        call = LockCall(lock_scripts.LOOK_LOCK, 2, packed, self.choice, partial(self._look_older, turnstile))
        return Request("look", self.choice.first(call), partial(parse_snapshot, turnstile))


def _pack_arguments(way: str, ttl_s: float, inbox: str, owner: str, payload: bytes) -> bytes:
    """Encode the arguments of `lock_scripts.ENTER_LOCK`. ``way`` is its ARGV[4]."""
    ttl = _milliseconds(ttl_s)
    record = b"".join(map(_pack_raw, (ttl, _channel(inbox), owner.encode(), payload)))
    return bulk(ttl) + bulk(record) + bulk(way) + bulk(f"{ttl_s * 1000 + 80_000:.0f}")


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
