"""Lua scripts for a cell on one node of a quorum.

A cell is two hashes: one for its value and state, one for its entries. In the first, ``token``, ``claim`` and
``opening`` are the fence, which may have been raised on this node only. ``at``, ``in`` and ``version`` are the stamp:
the token and the opening under which the content was written, and its version.

A put is accepted only if the fence and the stamp are those of the opening that writes. So a node that missed a write
accepts no further ones before it has got a copy of the newest content.
"""

from __future__ import annotations

from ..redis.scripts import Script
from .scripts import LAYOUT_LINE, NODE

_CELL = r"""
if ARGV[#ARGV - 1] == '0' then return 'U' end
local meta, entries = KEYS[3], KEYS[4]
local found = call('HMGET', meta, 'turnstile', 'token', 'claim', 'opening', 'at', 'in', 'version', 'op', 'applied',
  'dropped')
local turnstile, token, claim, opening = found[1], found[2], found[3], found[4]
local at, within, version = found[5] or '0', found[6] or '0', found[7] or '0'
local op, applied, dropped = found[8], found[9], found[10]
local stands = found[5] or node[4] == '1'  -- false: this node may have lost the cell
local same = turnstile == ARGV[1] and token == ARGV[2] and claim == ARGV[3] and opening == ARGV[4]

-- The value may be large, so only scripts that return it read it.
local function value()
  return call('HGET', meta, 'value')
end

-- Whether the fence in the arguments is higher than the stored one.
local function newer()
  if not token then return true end
  local ahead = tonumber(ARGV[2]) - tonumber(token)
  return ahead > 0 or (ahead == 0 and claim == ARGV[3] and tonumber(ARGV[4]) > tonumber(opening))
end

local function fence()
  call('HSET', meta, 'turnstile', ARGV[1], 'token', ARGV[2], 'claim', ARGV[3], 'opening', ARGV[4])
  call('PERSIST', meta)
end

local function stamp(number)
  call('HSET', meta, 'at', ARGV[2], 'in', ARGV[4], 'version', number)
  call('HDEL', meta, 'dropped')
end

-- Store a copy. From `first` on the arguments are version, value, whether it has one, op, applied and entries.
local function copy(from, of, first)
  call('DEL', meta, entries)
  fence()
  call('HSET', meta, 'at', from, 'in', of, 'version', ARGV[first])
  if ARGV[first + 2] == '1' then call('HSET', meta, 'value', ARGV[first + 1]) end
  if ARGV[first + 3] ~= '' then call('HSET', meta, 'op', ARGV[first + 3], 'applied', ARGV[first + 4]) end
  for i = first + 5, #ARGV - 2, 2 do call('HSET', entries, ARGV[i], ARGV[i + 1]) end
  return 1
end
"""


def _script(body: str) -> Script:
    return Script(LAYOUT_LINE, NODE, _CELL, body)


# Each script below runs on one Redis server, and reads or writes a cell (a value that only a lock's holder
# may write). Except in READ, the first four arguments identify the writer: the lock's address, the fencing token, the
# id of the lock request, and how many times that holder has opened the cell. The comment on each script
# lists only its other arguments.

# This script opens a cell (a stored value) for a new lock holder: it raises the cell's fencing token, so that
# earlier holders can no longer write. It returns {outcome, token, at, in, version, op, stands, value}. `outcome` is
# 1 on success, and 0 if a later holder has already opened the cell. It is 2 if the cell belongs to another lock,
# whose name then replaces `value`. `at`, `in`, `version` and `op` identify the last write. `stands` is 0 if this
# server may have lost the cell.
RAISE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return {2, token, at, within, version, '', 1, turnstile} end
local accepted = same or newer()
if accepted and not same then fence() end
return {accepted and 1 or 0, accepted and ARGV[2] or token, at, within, version, op or '', stands and 1 or 0,
  accepted and value()}
""")

# This script gives a cell (a stored value) a new version number, provided that this node has the expected content. The
# arguments are four fields that identify the write which produced that content (`at`, `in`, `version` and `op`), and
# then the new version. It returns 1 if the content now has the new version.
COMMIT = _script(r"""
if not same then return 0 end
if at == ARGV[2] and within == ARGV[4] then return 1 end
if not stands or at ~= ARGV[5] or within ~= ARGV[6] or version ~= ARGV[7] or (op or '') ~= ARGV[8] then return 0 end
stamp(ARGV[9])
call('HDEL', meta, 'op', 'applied')
return 1
""")

# This script returns everything that one server stores for a cell (a value guarded by a lock). The reply is the list
# {at, in, version, op, applied, whether it has a value, value, turnstile, token, claim, opening, entries}. `at` to
# `applied` describe the last write, and `turnstile` to `opening` identify the lock holder that may write.
DUMP = _script(r"""
local content = value()
return {at, within, version, op or '', applied or '', content and 1 or 0, content or '',
  turnstile or '', token or '0', claim or '', opening or '0', call('HGETALL', entries)}
""")

# Overwrite the cell (a stored value) on this server with a copy from another server. Arguments: the version, the value,
# whether there is a value, the id of the last write, which of that write's changes took effect, and the keyed entries.
# Returns 1 if this server has the copy afterwards.
RESTORE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return 0 end
if not same and not newer() then return 0 end
if at == ARGV[2] and within == ARGV[4] and tonumber(version) >= tonumber(ARGV[5]) then return 1 end
return copy(ARGV[2], ARGV[4], 5)
""")

# This script does read repair: it stores a copy of a cell (a value that only a lock's holder may write) that was read
# from another server. Its arguments are the fencing token and the writer's count of opens at the time of the write,
# followed by the arguments of RESTORE. It returns 1 if this server has the copy afterwards. It refuses the copy if
# another client has since opened the cell for writing, because that client may have chosen different content.
WRITE_BACK = _script(r"""
local function later(token, opening)
  local ahead = tonumber(token) - tonumber(ARGV[5])
  return ahead > 0 or (ahead == 0 and tonumber(opening) > tonumber(ARGV[6]))
end
if turnstile and turnstile ~= ARGV[1] then return 0 end
if at == ARGV[5] and within == ARGV[6] then
  local ahead = tonumber(version) - tonumber(ARGV[7])
  if ahead > 0 or (ahead == 0 and (op or '') == ARGV[10]) then return 1 end
  if ahead == 0 then return 0 end
end
if not stands or later(at, within) or (token and later(token, opening)) then return 0 end
return copy(ARGV[5], ARGV[6], 7)
""")

# This script writes a cell (a value that only a lock's holder may write). Arguments: the expected version, the id of
# this write, whether there is a value, the value, and the changes to entries. Returns {outcome, token, version, which
# changes were applied}. The outcome is 1 if the cell was written, 0 if the permission to write has passed to another
# client, and 3 if this server has missed an earlier write.
PUT = _script(r"""
if not same then
  local missed_it = not dropped and (not turnstile or turnstile == ARGV[1]) and newer()
  return {missed_it and 3 or 0, token or '0', version, ''}
end
if at ~= token or within ~= opening then return {3, token, version, ''} end
if op == ARGV[6] then return {1, token, version, applied} end
if version ~= ARGV[5] then return {3, token, version, ''} end
version = call('HINCRBY', meta, 'version', 1)
if ARGV[7] == '1' then call('HSET', meta, 'value', ARGV[8]) end
local done = {}
for i = 9, #ARGV - 2, 3 do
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
return {1, token, tostring(version), applied}
""")

# This script reads a cell (a stored value with key-value entries). Unlike the scripts that write, it has no arguments
# that identify a writer. The first argument says whether to return the value. The rest are either 'all', or 'keys' and
# the keys of the entries to return. It returns {stands, at, in, version, op, dropped, token, claim, value, entries}.
# `stands` is 0 if this server may have lost the cell, `at` to `op` identify the last write, and `token` and `claim`
# identify who may write now.
READ = Script(
    LAYOUT_LINE,
    NODE,
    _CELL,
    r"""
local reply = {}
if ARGV[2] == 'all' then
  reply = call('HGETALL', entries)
else
  for i = 3, #ARGV - 2 do
    local content = call('HGET', entries, ARGV[i])
    if content then
      reply[#reply + 1] = ARGV[i]
      reply[#reply + 1] = content
    end
  end
end
return {stands and 1 or 0, at, within, version, op or '', dropped and 1 or 0, token or '0', claim or '',
  ARGV[1] == '1' and value(), reply}
""",
)

# This script deletes a cell (a value that only a lock's holder may write), and returns whether it existed. The cell's
# version is kept for a day, so that a server that missed the deletion cannot bring the content back.
DROP = _script(r"""
if not found[5] and not token then return 0 end
call('DEL', meta, entries)
call('HSET', meta, 'dropped', 1, 'at', at, 'in', within, 'version', string.format('%.0f', tonumber(version) + 1))
call('PEXPIRE', meta, 86400000)
return dropped and 0 or 1
""")
