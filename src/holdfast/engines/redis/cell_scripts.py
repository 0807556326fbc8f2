"""The Lua scripts for cells on Redis. Each operation is one script call.

A cell is two hashes: one has the value, its version and the fence, and the other has the entries. The value may be
large, so a script fetches it only in order to return it.
"""

from __future__ import annotations

from ..._transport.redis.script import Script
from .scripts import LAYOUT_LINE

_CELL = r"""
local call = redis.call
local meta, entries = KEYS[1], KEYS[2]
local found = call('HMGET', meta, 'layout', 'turnstile', 'token', 'claim', 'opening', 'version', 'op', 'applied')
local layout, turnstile, token, claim, opening, version, op, applied = unpack(found)
if layout and layout ~= LAYOUT then return 'L ' .. layout end

-- A repeated request has to write too: WAIT covers only the writes of its own connection, and the first attempt came on
-- another. After the HDEL, even a full server allows that.
local function write_again()
  call('HDEL', meta, '')
  call('HSET', meta, 'layout', LAYOUT)
end
"""

# OPEN and PUT reply with a list: 1 if accepted or else 0, the version, the fence's token, the value or nil, a digit for
# each change that says whether it was applied, 1 if OPEN's lease is of another turnstile, and the cell's turnstile.
OPEN = Script(
    LAYOUT_LINE,
    _CELL,
    r"""
if not layout then
  call('HSET', meta, 'layout', LAYOUT, 'turnstile', ARGV[1], 'token', ARGV[2], 'claim', ARGV[3], 'opening', ARGV[4],
    'version', 1)
  return {1, 1, ARGV[2], false, '', 0, ARGV[1]}
end
-- The tokens of different turnstiles say nothing about which lease is the later one.
if turnstile ~= ARGV[1] then return {0, tonumber(version), token, false, '', 1, turnstile} end
local ours = token == ARGV[2] and claim == ARGV[3]
-- Lua's numbers are exact up to 2^53, which microseconds reach in the year 2255. One lease may open the cell several
-- times, and a delayed opening must not displace a later one.
local newer = tonumber(ARGV[2]) > tonumber(token) or (ours and tonumber(ARGV[4]) > tonumber(opening))
if newer then
  version = call('HINCRBY', meta, 'version', 1)
  token = ARGV[2]
  call('HSET', meta, 'token', token, 'claim', ARGV[3], 'opening', ARGV[4])
  call('HDEL', meta, 'op', 'applied')
end
local accepted = newer or (ours and opening == ARGV[4])
if accepted and not newer then write_again() end
return {accepted and 1 or 0, tonumber(version), token, accepted and call('HGET', meta, 'value'), '', 0, turnstile}
""",
)

PUT = Script(
    LAYOUT_LINE,
    _CELL,
    r"""
if not layout then return {0, 0, '0', false, '', 0, ''} end
local ours = turnstile == ARGV[1] and token == ARGV[2] and claim == ARGV[3] and opening == ARGV[4]
-- Only the last put is remembered. A delayed copy of an earlier one has an old version, and is refused below.
if ours and op == ARGV[6] then
  write_again()
  return {1, tonumber(version), token, false, applied, 0, turnstile}
end
if not ours or version ~= ARGV[5] then return {0, tonumber(version), token, false, '', 0, turnstile} end
-- Redis cannot undo a script. A full server refuses this first write or none, so no put is applied in part.
version = call('HINCRBY', meta, 'version', 1)
if ARGV[7] == '1' then call('HSET', meta, 'value', ARGV[8]) end
local done = {}
for i = 9, #ARGV, 3 do
  local verb, key, content = ARGV[i], ARGV[i + 1], ARGV[i + 2]
  if verb == 'delete' then
    done[#done + 1] = call('HDEL', entries, key)
  elseif verb == 'create' then
    done[#done + 1] = call('HSETNX', entries, key, content)
  else
    call('HSET', entries, key, content)
    done[#done + 1] = 1
  end
end
applied = table.concat(done)
call('HSET', meta, 'op', ARGV[6], 'applied', applied)
return {1, version, token, false, applied, 0, turnstile}
""",
)

# ARGV[1] is '1' to include the value. ARGV[2] is 'all', or 'keys' followed by the keys of the entries to read.
READ = Script(
    LAYOUT_LINE,
    _CELL,
    r"""
if not layout then return {false, 0, '0', '', {}} end
local value, reply = ARGV[1] == '1' and call('HGET', meta, 'value'), {}
if ARGV[2] == 'all' then
  reply = call('HGETALL', entries)
else
  for i = 3, #ARGV do
    local content = call('HGET', entries, ARGV[i])
    if content then
      reply[#reply + 1] = ARGV[i]
      reply[#reply + 1] = content
    end
  end
end
return {value, tonumber(version), token, claim, reply}
""",
)

DROP = Script(LAYOUT_LINE, _CELL, "return call('DEL', meta, entries)")
