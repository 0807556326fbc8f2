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


# Each script below runs on one Redis server. It reads or writes a cell, a stored value that only a lock's holder
# may write. All scripts except READ start with four arguments that identify the writer: the lock's address, the
# fencing token, the id of the lock request, and how many times this holder has opened the cell. The comments on the
# scripts leave out these four.

# This script opens a cell (a stored value) for a new lock holder. It raises the cell's fencing token, so that earlier
# holders can no longer write. It returns {outcome, token, at, in, version, op, stands, value}. `outcome` is 1 on
# success, 0 if a later holder has already opened the cell, and 2 if the cell belongs to another lock (then `value` is
# that lock's name). The four fields from `at` to `op` together identify the last write. `stands` is a flag that is 0 if
# this server may have lost the cell's data.
RAISE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return {2, token, at, within, version, '', 1, turnstile} end
local accepted = same or newer()
if accepted and not same then fence() end
return {accepted and 1 or 0, accepted and ARGV[2] or token, at, within, version, op or '', stands and 1 or 0,
  accepted and value()}
""")

# This script sets a new version number on a cell (a stored value), but only if this server's copy comes from the
# expected write. The arguments `at`, `in`, `version` and `op` identify that write, and are followed by the new version
# number. The script returns 1 if the cell now has the new version.
COMMIT = _script(r"""
if not same then return 0 end
if at == ARGV[2] and within == ARGV[4] then return 1 end
if not stands or at ~= ARGV[5] or within ~= ARGV[6] or version ~= ARGV[7] or (op or '') ~= ARGV[8] then return 0 end
stamp(ARGV[9])
call('HDEL', meta, 'op', 'applied')
return 1
""")

# This script returns everything that one server stores for a cell (a value guarded by a lock). The reply is the
# list {at, in, version, op, applied, has a value, value, turnstile, token, claim, opening, entries}. The first
# five fields describe the last write. The fields `turnstile`, `token`, `claim` and `opening` identify the lock and
# the holder that may write.
DUMP = _script(r"""
local content = value()
return {at, within, version, op or '', applied or '', content and 1 or 0, content or '',
  turnstile or '', token or '0', claim or '', opening or '0', call('HGETALL', entries)}
""")

# This script overwrites a cell (a lock-protected value) on this server with a copy from another server. It returns 1 if
# this server has that copy afterwards. The copy is passed as these arguments: its version, its value, a flag for
# whether it has a value, the id of its last write, which changes of that write were applied, and its key-value entries.
RESTORE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return 0 end
if not same and not newer() then return 0 end
if at == ARGV[2] and within == ARGV[4] and tonumber(version) >= tonumber(ARGV[5]) then return 1 end
return copy(ARGV[2], ARGV[4], 5)
""")

# This script does read repair: it stores a copy of a cell (a value that only a lock's holder may write) that was read
# from another server. The arguments are the copy's fence, version stamp and content. The script returns 1 if this
# server has the copy afterwards. It refuses the copy if the cell was opened for writing again after that version was
# written, because the new writer may have started from different content.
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

# This script writes a cell (a value that only a lock's holder may write). Its arguments are the expected version, the
# id of this write, a flag for whether a value is given, the value, and the changes to the cell's key-value entries. It
# returns {outcome, token, version, which changes were applied}. The outcome is 1 on success, 0 if another client now
# has the right to write, and 3 if this server has missed an earlier write.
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

# This script reads a cell (a stored value with key-value entries). Unlike the scripts that write, it needs no arguments
# that identify the writer. Its first argument says whether to return the value. The rest are either 'all', or 'keys'
# followed by the keys of the entries to return. The reply is {stands, at, in, version, op, dropped, token, claim,
# value, entries}. `stands` is 0 if this server may have lost the cell. `at`, `in`, `version` and `op` identify the last
# write. `dropped` is 1 if the cell was deleted. `token` and `claim` identify the lease whose holder may write now.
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
