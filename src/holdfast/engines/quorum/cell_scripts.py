"""The Lua scripts that read and write a replicated value on one Redis server of a quorum.

Such a value is called a cell, and can have extra key-value entries. Only the holder of a lock may write it. The holder
must first register as the writer, which locks out all earlier writers.

Each cell is stored in two Redis hashes. One has the entries. The other has the value and two groups of fields.

The first group says who may write:

    token     the writer's fencing token
    claim     the id of the writer's lock request
    opening   how many times the writer has registered

Servers can disagree on these fields. For example, a client may crash after it has registered on only one server.

The second group says which write produced the current content:

    at        the value of `token` when the content was written
    in        the value of `opening` when the content was written
    version   the version number of the content
    by        the token and the claim of its writer, kept when a later holder registers

A write is accepted only if both groups match what the writer expects. A server that has missed a write therefore
refuses further ones, until it gets a copy of the newest content.

In the code, registering is called "opening", the first group is the "fence", and the second is the "stamp".
"""

from __future__ import annotations

from ..redis.scripts import Script
from .scripts import LAYOUT_LINE, NODE

_CELL = r"""
if ARGV[#ARGV - 1] == '0' then return 'U' end
local meta, entries = KEYS[3], KEYS[4]
local found = call('HMGET', meta, 'turnstile', 'token', 'claim', 'opening', 'at', 'in', 'version', 'op', 'applied',
  'dropped', 'by')
local turnstile, token, claim, opening = found[1], found[2], found[3], found[4]
local at, within, version = found[5] or '0', found[6] or '0', found[7] or '0'
local op, applied, dropped = found[8], found[9], found[10]
local stands = found[5] or node[4] == '1'  -- false: this node may have lost the cell
local same = turnstile == ARGV[1] and token == ARGV[2] and claim == ARGV[3] and opening == ARGV[4]

-- The value may be large, so only scripts that return it read it.
local function value()
  return call('HGET', meta, 'value')
end

-- Return a reply that describes this server's copy, followed by `...`. `CellCopy.of` parses it.
local function describe(outcome, ...)
  local by, writer = string.match(found[11] or '', '^(%d+) (.*)$')
  writer = at == token and claim or by == at and writer or ''
  return {outcome, stands and 1 or 0, at, within, version, dropped and 1 or 0, op or '', writer,
    turnstile or '', token or '0', claim or '', opening or '0', ...}
end

-- Return whether the stamp is of an earlier opening than the one given.
local function written_before(token, opening)
  local ahead = tonumber(token) - tonumber(at)
  return ahead > 0 or (ahead == 0 and tonumber(opening) > tonumber(within))
end

-- Return whether the calling writer is newer than the stored one. It is newer if it has a higher fencing token, or if
-- it is the same holder and has opened the cell again.
local function newer()
  if not token then return true end
  local ahead = tonumber(ARGV[2]) - tonumber(token)
  return ahead > 0 or (ahead == 0 and claim == ARGV[3] and tonumber(ARGV[4]) > tonumber(opening))
end

-- Record the caller as the only client that may write the cell.
local function fence()
  if at == token then
    found[11] = token .. ' ' .. claim
    call('HSET', meta, 'by', found[11])
  end
  turnstile, token, claim, opening = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
  call('HSET', meta, 'turnstile', turnstile, 'token', token, 'claim', claim, 'opening', opening)
  call('PERSIST', meta)
end

-- Mark the content as written by the caller, with the version `number`.
local function stamp(number)
  call('HSET', meta, 'at', ARGV[2], 'in', ARGV[4], 'version', number)
  call('HDEL', meta, 'dropped')
end

-- Replace the cell with a copy from another server. `from` and `of` are the token and the opening number of the client
-- that wrote the copy. The copy starts at ARGV[first]: its version, its value, whether it has a value, the id and the
-- result of the last write, and then its entries.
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


# Only a lock's holder may write a stored value, and it must first register as the writer. In the Lua scripts below,
# arguments 1-4 identify that registration:
#   1. the name of the lock
#   2. the writer's fencing token
#   3. the id of its lock request
#   4. the registration number, which goes up each time the same holder registers again

# This script registers the caller as the only client that may write a value, by storing its fencing token. It describes
# the copy, followed by the value. The outcome is 1 for success, 0 if the token is outdated, and 2 if a different lock
# protects the value.
RAISE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return describe(2) end
if not same then
  if not newer() then return describe(0) end
  fence()
end
return describe(1, value())
""")

# This script tags a stored value with a new lock holder's fencing token, so that unfinished writes by earlier holders
# count as older. It returns 1 on success, and 0 if this server's copy is not the expected one. The arguments are:
#   1-4. the new holder's lock name, fencing token, lock request id and registration number
#   5-6. the token and registration number of the client that wrote the expected copy
#   7-8. the version number and write id of the expected copy
#   9. the new version number
COMMIT = _script(r"""
if not same then return 0 end
if at == ARGV[2] and within == ARGV[4] and not dropped then return 1 end
if not stands or at ~= ARGV[5] or within ~= ARGV[6] or version ~= ARGV[7] or (op or '') ~= ARGV[8] then return 0 end
stamp(ARGV[9])
call('HDEL', meta, 'op', 'applied')
return 1
""")

# This script describes the copy, and changes nothing.
DESCRIBE = _script("return describe(1)")

# This script returns the whole copy, for another server. `CellContent.of` parses the reply.
DUMP = _script("return describe(1, value(), applied or '', call('HGETALL', entries))")

# This script overwrites a replicated record on a Redis server that has missed a write. It returns 1 on success.
# A server that has lost the cell has also forgotten which writers it must refuse. It takes the copy only from a writer
# that has registered there since, and has thus seen the loss. The arguments are:
#   1-4. the writer's lock name (`turnstile`), fencing token, lock request id and registration number
#   5. the version number
#   6 and up. the record's data
RESTORE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return 0 end
if not same and not (stands and newer()) then return 0 end
if at == ARGV[2] and within == ARGV[4] and tonumber(version) >= tonumber(ARGV[5]) then return 1 end
return copy(ARGV[2], ARGV[4], 5)
""")

# This script does read repair on a Redis server's outdated copy of a value, and returns 1 on success. It refuses if a
# newer writer has taken over, since that writer may be working from different data. The arguments are:
#   1-4. the lock name, fencing token, lock request id and registration number of the value's registered writer
#   5-6. the token and registration number of the client that wrote the data
#   7. the data's version number
#   8 and up. the data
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

# This script writes a stored value, and updates the dictionary that is stored with it. The arguments are:
#   1-4. the writer's identity
#   5. the expected version
#   6. a unique id, so that a retry is not applied twice
#   7-8. whether to replace the value, and the new value
#   9 and up. the updates to the dictionary
#
# After a write, the reply is {1, version, a success flag for each update}. Otherwise it describes the copy, with one of
# these outcomes:
#   0: another writer has taken over, or the cell was dropped
#   3: this server has missed an earlier write, or has lost the cell
PUT = _script(r"""
if not same then
  local is_gone = dropped and not written_before(ARGV[2], ARGV[4])
  if is_gone or (turnstile and turnstile ~= ARGV[1]) or not newer() then return describe(0) end
  if not stands then fence() end  -- RESTORE asks for this
  return describe(3)
end
if at ~= token or within ~= opening then return describe(3) end
if dropped then return describe(0) end
if op == ARGV[6] then return {1, version, applied} end
if version ~= ARGV[5] then return describe(3) end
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
return {1, tostring(version), applied}
""")

# This script reads a lock-protected record, which consists of a value and a dictionary. The arguments are:
#   1. '1' to read the value
#   2. 'all' to read the whole dictionary, or 'keys' followed by the keys to read
# The reply describes the copy, followed by the value and the dictionary.
READ = _script(r"""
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
return describe(1, ARGV[1] == '1' and value(), reply)
""")

# This script deletes a replicated value on one Redis server, and returns 1. It leaves a tombstone for a day. Otherwise
# read repair could restore the value from a server that missed the deletion. The arguments are:
#   1-3. the token, registration number and version of the newest copy. The tombstone must be newer than that, also on a
#        server that has missed writes.
DROP = _script(r"""
local same_opening = at == ARGV[1] and within == ARGV[2]
if written_before(ARGV[1], ARGV[2]) or (same_opening and tonumber(version) < tonumber(ARGV[3])) then
  at, within, version = ARGV[1], ARGV[2], ARGV[3]
end
call('DEL', meta, entries)
call('HSET', meta, 'dropped', 1, 'at', at, 'in', within, 'version', string.format('%.0f', tonumber(version) + 1))
call('PEXPIRE', meta, 86400000)
return 1
""")

# This script gives a tombstone the lowest stamp, `cell_tombstones.LOWERED`, and returns 1. It returns 0 if the copy is
# not the one that the caller saw. The arguments are that copy's token, registration number and version.
LOWER = _script(r"""
if at ~= ARGV[1] or within ~= ARGV[2] or version ~= ARGV[3] then return 0 end
if dropped then call('HSET', meta, 'at', 0, 'in', 1) end
return 1
""")
