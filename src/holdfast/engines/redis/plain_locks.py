"""The keys of plain locks, and the requests with which `holdfast status` shows them and `holdfast evict` ends them.

`plain_lock_layout` says what a plain lock is. Programs take one through `holdfast.compat.RedisLock`.
"""

from binascii import crc_hqx
from dataclasses import replace
from functools import lru_cache, partial
from typing import Any, NamedTuple

from ..._transport.redis.protocol import ScriptCall, bulk
from ...contract import Request
from ...model import NEVER_EXPIRES_S, PLAIN_LOCK, Snapshot, Turnstile
from . import plain_lock_scripts
from .keys import quote, unquote
from .replies import parse_bool, parse_snapshot
from .slots import SLOTS, tag_in

_LEFT_MS = 7
"""The place of the remaining time in the reply about one claim."""


class PlainLockKeys(NamedTuple):
    """The keys of one plain lock, in the order of `PlainKey`. All are in the hash slot of the first."""

    lock: bytes
    hash: bytes
    queue: bytes
    last_token: bytes


def name_of(key: bytes) -> str:
    """Return the name under which the lock ``key`` is shown."""
    return key.decode(errors="backslashreplace")


@lru_cache(maxsize=1 << 10)
def keys_of(key: bytes) -> PlainLockKeys:
    """Return the keys of the lock ``key``. The hash is named so that a listing of the default namespace finds it."""
    start = b"holdfast:{%b}:" % tag_in(_slot_of(key), b":")
    named = start + f"{{{PLAIN_LOCK}:{quote(name_of(key))}}}:".encode()
    return PlainLockKeys(key, named + b"h", named + b"w", start + b"t")


def is_listed_as(text: str) -> bool:
    """Return whether a listed key is a plain lock's. ``text`` is what stands between its namespace and last brace."""
    return "}:{" in text  # the names of other turnstiles have no brace, since `quote` replaces it


def address_in(text: str) -> str:
    """Return the address of the plain lock that `is_listed_as` ``text``."""
    return unquote(text.partition("}:{")[2])


def _slot_of(key: bytes) -> int:
    """Return the hash slot of any key. Only the text between its first braces counts, if there is some."""
    _, _, rest = key.partition(b"{")
    tag, closing, _ = rest.partition(b"}")
    return crc_hqx(tag if tag and closing else key, 0) % SLOTS


def look(turnstile: Turnstile) -> Request[Snapshot]:
    call = ScriptCall(plain_lock_scripts.LOOK, 4, _packed_keys(turnstile))
    return Request("look", call, partial(_parse_snapshot, turnstile))


def leave(turnstile: Turnstile, claim_id: str) -> Request[bool]:
    call = ScriptCall(plain_lock_scripts.EVICT, 5, _packed_keys(turnstile) + bulk(claim_id))
    return Request("leave", call, parse_bool)


def _packed_keys(turnstile: Turnstile) -> bytes:
    """Encode the keys in the order of `PlainEngineKey`."""
    keys = keys_of(turnstile.name.encode())
    return bulk("3") + bulk(keys.hash) + bulk(keys.lock) + bulk(keys.queue)


def _parse_snapshot(turnstile: Turnstile, reply: Any) -> Snapshot:
    capacity, *claims = reply
    for claim in claims:
        if claim[_LEFT_MS] < 0:
            claim[_LEFT_MS] = NEVER_EXPIRES_S * 1000
    snapshot = parse_snapshot(turnstile, [capacity, *claims])
    # A holder gets its token when it acquires the lock, so that token is higher than the tickets of older waiters.
    return replace(snapshot, claims=snapshot.admitted + snapshot.waiting)
