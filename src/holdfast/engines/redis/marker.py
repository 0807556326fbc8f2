"""Noticing that a Redis server may have forgotten claims, by a marker that clients keep on it. No I/O.

The marker is a hash that is saved, replicated and flushed with the claims. It names the process and the replication
history in which it was last written. So the first client that comes after a restart or a promotion finds another
server around it, and notes the time for all others. A client that remembers the marker also notices if it is gone or
older than it was, and if the server's clock has run ahead of its own.

INFO's count of evicted keys is not used. On a cache it rises all the time, and nobody would ever be admitted.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterator
from functools import partial
from typing import Any, NamedTuple

from ..._transport.redis.nodes.handshake import GET_SYNCING, is_synced
from ..._transport.redis.protocol import ScriptCall, bulk
from ..._transport.redis.script import Script
from ..._util import clock
from ...continuity import DRIFT, Continuity
from ...model import Turnstile
from .keys import RedisKeys

KEPT_S = 900
"""How long an unused marker lasts. Otherwise a nightly job would wait because of a promotion many hours ago."""

JUMP_S = 0.1
"""A step of the server's clock that is smaller than this is not reported."""

# ARGV[1] is '1' to ask INFO, and ARGV[2] is '1' in a cluster. The reply has the fields of `Sighting`.
MARK = Script(
    f"local KEPT_S = {KEPT_S}",
    r"""
local call = redis.call
local time = call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local function section(name)
  local text = ARGV[1] == '1' and redis.pcall('INFO', name)
  return type(text) == 'string' and text or ''
end
local server, replication = section('server'), section('replication')
local run, id = server:match('run_id:(%x+)') or '', replication:match('master_replid:0*(%x*)') or ''
-- A promoted replica keeps the id of its former primary's history. Other servers have zeros there.
local former = replication:match('master_replid2:0*(%x*)') or ''
-- The uptime is a difference of whole seconds, so it can be nearly one too high.
local uptime = math.max(0, (server:match('uptime_in_seconds:(%d+)') or 0) - 1) * 1000
local was = call('HMGET', KEYS[1], 'born', 'seen', 'promoted', 'started', 'ended', 'run', 'id', 'former')
local born, seen = tonumber(was[1]) or now, tonumber(was[2]) or 0
local promoted, started, ended = tonumber(was[3]) or 0, tonumber(was[4]) or 0, tonumber(was[5]) or 0
if run ~= '' and was[6] then
  -- In a cluster, the marker may also have come with a hash slot, to a node that was promoted long ago.
  if former ~= '' and former ~= was[8] and (ARGV[2] ~= '1' or former == was[7]) then
    promoted = now
  elseif run ~= was[6] then
    started, ended = math.max(started, now - uptime), seen
  end
end
call('HDEL', KEYS[1], '')  -- after a write that needs no memory, even a full server allows the others
-- `seen` never falls, or a clock that was set back would look like a restored copy.
call('HSET', KEYS[1], 'born', born, 'seen', math.max(seen, now), 'promoted', promoted, 'started', started,
  'ended', ended)
if run ~= '' then call('HSET', KEYS[1], 'run', run, 'id', id, 'former', former) end
call('EXPIRE', KEYS[1], KEPT_S)
local replicas = tonumber(replication:match('connected_slaves:(%d+)')) or -1
return {now, born, seen, promoted, started, ended, uptime, replicas, run, former}
""",
)


class Sighting(NamedTuple):
    """The marker as one call found it. Times are by the server's clock, in ms, and 0 stands for never."""

    now: int
    born: int
    seen: int  # when it was written before this call
    promoted: int  # when a client noticed the latest promotion
    started: int  # when the server started, if the marker is from an earlier process
    ended: int  # when the marker was last written in that process
    uptime: int
    replicas: int  # how many are connected, or -1 if INFO is refused
    run: bytes  # the id of the process, or empty if INFO is refused
    former: bytes
    sent: float
    """When the call was sent, by the client's clock."""


class Markers:
    """What one client remembers of the markers of its namespace. A cluster has one on each primary."""

    def __init__(self, keys: RedisKeys, continuity: Continuity) -> None:
        self.continuity = continuity
        self._keys = keys
        self._known: dict[int | None, Sighting] = {}
        self._lives: dict[str, tuple[bytes, bytes]] = {}  # by node, since its marker's slot may move away

    def check(
        self, where: str, slots: Collection[int] | None, part: int | None
    ) -> Generator[Any, Any, Sighting | None]:
        """Yield commands, receive their replies, and report any loss. Return None if the script has not run.

        In a cluster, the primary at ``where`` has ``slots``, and the marker is in the slot ``part``.
        """
        # This is read before the call, since a concurrent call may find a later marker, which looks like a rollback.
        known, sent = self._known.get(part), clock.now()
        # Each refused INFO would make an entry in the server's ACL log.
        flags = bulk("1" if known is None or known.run else "0") + bulk("0" if slots is None else "1")
        reply = yield ScriptCall(MARK, 4, bulk("1") + bulk(self._keys.marker(part)) + flags)
        if not isinstance(reply, list):
            return None
        found = Sighting._make([*reply, sent])  # pyright: ignore[reportUnknownArgumentType]
        covers = None if slots is None else partial(self._is_in, slots)
        if known is None:
            self.continuity.saw(None, max(found.uptime, found.now - found.born) / 1000, part=part, covers=covers)
        losses = list(_losses(known, found, is_cluster=slots is not None))
        run, former = self._lives.get(where, (found.run, found.former))
        if known is None and (found.run != run or found.former not in (b"", former)):
            losses.append(("a node of Redis was restarted or promoted", 0 if found.former else found.uptime))
        if found.started != (known.started if known else 0):
            # A server that syncs every write may still have started from a copy, which lacks a write that we saw.
            is_older = known is not None and found.ended < known.now
            if is_older or not is_synced((yield GET_SYNCING)):
                losses.append(("Redis was restarted, and may lack its last writes", found.now - found.started))
        for why, age_ms in losses:
            self.continuity.lost(why, max(0, age_ms) / 1000, part=part, covers=covers)
        # This comes after the report, since a concurrent check that knows this sighting finds no loss, and hands on its
        # replies.
        self._known[part], self._lives[where] = found, (found.run, found.former)
        return found

    def _is_in(self, slots: Collection[int], turnstile: Turnstile) -> bool:
        return self._keys.slot(turnstile.address) in slots


def _losses(known: Sighting | None, found: Sighting, *, is_cluster: bool) -> Iterator[tuple[str, int]]:
    """Yield each reason to think that claims were lost since ``known``, with its least age in ms."""
    is_promoted = found.promoted not in (0, known.promoted if known else 0)
    if is_promoted:
        yield "a replica of Redis took over, and may lack the last writes", found.now - found.promoted
    if known is None:
        return
    # This counts from before the earlier call to after this one, so a slow reply never looks like a jump.
    passed = (clock.now() - known.sent) * 1000
    is_other = found.run != known.run
    # A server that has run for longer was not restarted. When it took the other's place, it cannot say.
    is_restarted = is_other and found.uptime <= passed
    if found.now - known.now > passed * DRIFT + JUMP_S * 1000:
        yield "the clock of Redis jumped forward", 0
    if found.born != known.born:
        if is_restarted and not found.former:
            yield "Redis was restarted without its data", found.uptime
        elif is_other or found.former not in (b"", known.former) or passed < KEPT_S * 1000:
            yield "Redis was flushed or replaced, or evicts keys", found.now - found.born
    elif not is_promoted and (found.seen < known.now or (is_other and not is_restarted and not is_cluster)):
        yield "Redis was restored from a copy", found.uptime if is_restarted else 0
