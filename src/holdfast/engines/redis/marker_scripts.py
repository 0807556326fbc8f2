"""The scripts that read and write the marker, a hash that clients keep on each primary. Layout 1.1.

Times are by the server's clock, in ms, and 0 stands for never. Clients with layout 1 write the fields up to ``former``,
and leave the others alone.

    born, seen       when the marker was made, and last checked
    promoted         when a client noticed the latest promotion
    started, ended   when the server started, and when the marker was last checked in the process before
    run, id, former  the process, its history of replication, and the history that it has taken over
    checked          the ``seen`` of the last check with layout 1.1
    careless         when a client was last here that may count a grant without the replicas, and without a note
    vouched          how many grants have counted although a replica had not confirmed them
    sealed           until when no such grant may count, because another server has taken over
    heir             the ``run``, ``id`` and ``vouched`` that the promoted server has got from its former primary
    intact           the ``promoted`` of a promotion that has lost nothing
    unproven         the ``promoted`` of the last earlier promotion that may have lost something
    lost, why, binds a loss that only a client could notice, and whether clients that notice nothing wait for it too
    jumped, jump     when a client noticed a step of the clock, and its size
    lifted           when an operator has ended the pause
"""

from __future__ import annotations

from ..._transport.redis.script import Script
from ...continuity import LONGEST_PAUSE_S

KEPT_S = 900
"""How long an unused marker lasts. Otherwise a nightly job would wait because of a promotion many hours ago."""

_BEGIN = f"""
local KEPT_S, PAUSE_MS = {KEPT_S}, {int(LONGEST_PAUSE_S * 1000)}
local call, marker = redis.call, KEYS[1]
local time = call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local function number(field) return tonumber(call('HGET', marker, field)) or 0 end
"""

_MAY_WRITE = "call('HDEL', marker, '')  -- after a write that needs no memory, even a full server allows the others"

# ARGV[1] is '1' to ask INFO, ARGV[2] is '1' in a cluster, and ARGV[3] is '1' for a careless client.
# The reply has the fields of `Sighting`.
MARK = Script(
    _BEGIN,
    _MAY_WRITE,
    r"""
local function section(name)
  local text = ARGV[1] == '1' and redis.pcall('INFO', name)
  return type(text) == 'string' and text or ''
end
local server = section('server')
local run = server:match('run_id:(%x+)') or ''
if run == '' then ARGV[1] = '0' end
local replication, commands = section('replication'), section('commandstats')
local id = replication:match('master_replid:0*(%x*)') or ''
-- A promoted replica keeps the id of its former primary's history. Other servers have zeros there.
local former = replication:match('master_replid2:0*(%x*)') or ''
-- The uptime is a difference of whole seconds, so it can be nearly one too high.
local uptime = math.max(0, (server:match('uptime_in_seconds:(%d+)') or 0) - 1) * 1000
local evicted, flushes = tonumber(section('stats'):match('evicted_keys:(%d+)')) or 0, 0
for _, name in ipairs({'flushall', 'flushdb', 'swapdb'}) do
  local _, at = commands:find('cmdstat_' .. name .. ':calls=', 1, true)
  flushes = flushes + (at and tonumber(commands:match('%d+', at)) or 0)
end

local stored, was = call('HGETALL', marker), {}
for at = 1, #stored, 2 do was[stored[at]] = stored[at + 1] end
local function old(field) return tonumber(was[field]) or 0 end
local born, seen, started, ended = tonumber(was.born) or now, old('seen'), old('started'), old('ended')
local promoted, unproven, heir, careless = old('promoted'), old('unproven'), was.heir or '', old('careless')
if seen ~= old('checked') then careless = seen end  -- a client with layout 1 has been here
if run ~= '' and was.run then
  -- In a cluster, the marker may also have come with a hash slot, to a node that was promoted long ago.
  if former ~= '' and former ~= was.former and (ARGV[2] ~= '1' or former == was.id) then
    if now - seen < KEPT_S * 1000 then
      if promoted ~= old('intact') then unproven = promoted end
      promoted = now
      heir = table.concat({now, was.run, was.id, old('vouched')}, ' ')
    end
  elseif run ~= was.run then
    started, ended = math.max(started, now - uptime), seen
  end
end
-- `seen` never falls, or a clock that was set back would look like a restored copy.
local latest = math.max(seen, now)
call('HSET', marker, 'born', born, 'seen', latest, 'checked', latest, 'promoted', promoted, 'unproven', unproven,
  'heir', heir, 'started', started, 'ended', ended, 'careless', ARGV[3] == '1' and latest or careless)
if run ~= '' then
  call('HSET', marker, 'run', run, 'id', id, 'former', former)
  call('EXPIRE', marker, KEPT_S)
else
  call('PERSIST', marker)  -- without INFO, only the marker says how old the server is, and that it was not flushed
end
local replicas = tonumber(replication:match('connected_slaves:(%d+)')) or -1
return {now, born, seen, promoted, started, ended, uptime, replicas, run, former, evicted, flushes, heir, old('intact'),
  unproven, old('lost'), was.why or '', old('binds'), old('jumped'), old('jump'), old('lifted')}
""",
)

# ARGV has fields and their values. The first is a time, and nothing is written if the marker has a later one.
NOTE = Script(
    _BEGIN,
    _MAY_WRITE,
    """
if call('EXISTS', marker) == 1 and tonumber(ARGV[2]) > number(ARGV[1]) then call('HSET', marker, unpack(ARGV)) end
return 1
""",
)

LIFT = Script(
    _BEGIN,
    _MAY_WRITE,
    """
call('HSET', marker, 'lifted', now)
if call('HEXISTS', marker, 'born') == 0 then call('EXPIRE', marker, KEPT_S) end
return 1
""",
)

TOUCH = Script("return 1")
"""Does nothing. Like any script, it makes a link check the marker of its key's server."""

# Notes a grant that a replica has not confirmed. The reply is 0 if the grant must not count.
COUNT_VOUCHED = Script(
    _BEGIN,
    _MAY_WRITE,
    """
if now < number('sealed') then return 0 end
if call('EXISTS', marker) == 1 then call('HINCRBY', marker, 'vouched', 1) end
return 1
""",
)

# Runs on a former primary. The reply has the time, and the fields `born`, `vouched` and `careless`.
SEAL = Script(
    _BEGIN,
    """
if call('EXISTS', marker) == 1 then
  -- A server that refuses this write refuses grants too.
  redis.pcall('HDEL', marker, '')
  redis.pcall('HSET', marker, 'sealed', now + PAUSE_MS)
end
local careless = number('seen') ~= number('checked') and number('seen') or number('careless')
return {now, number('born'), number('vouched'), careless}
""",
)
