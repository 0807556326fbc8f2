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

-- Return whether the calling writer is newer than the stored one. It is newer if it has a higher fencing token, or if
-- it is the same holder and has opened the cell again.
local function newer()
  if not token then return true end
  local ahead = tonumber(ARGV[2]) - tonumber(token)
  return ahead > 0 or (ahead == 0 and claim == ARGV[3] and tonumber(ARGV[4]) > tonumber(opening))
end

-- Record the caller as the only client that may write the cell.
local function fence()
  call('HSET', meta, 'turnstile', ARGV[1], 'token', ARGV[2], 'claim', ARGV[3], 'opening', ARGV[4])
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

# This script registers the caller as the only client that may write a value, by storing its fencing token. It returns:
#   1. the outcome: 1 for success, 0 if the token is outdated, 2 if a different lock protects the value
#   2. the token that is stored now
#   3-4. the token and registration number of the client that last wrote the value
#   5. the value's version number
#   6. the unique id of the last write
#   7. 1 if this server's copy can be trusted, 0 if it may have been lost
#   8. the value, or for outcome 2 the other lock's name
RAISE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return {2, token, at, within, version, '', 1, turnstile} end
local accepted = same or newer()
if accepted and not same then fence() end
-- A tombstone with the caller's own stamp looks committed, so no COMMIT follows that would revive the cell.
if accepted and dropped and at == ARGV[2] and within == ARGV[4] then stamp(version) end
return {accepted and 1 or 0, accepted and ARGV[2] or token, at, within, version, op or '', stands and 1 or 0,
  accepted and value()}
""")

# This script tags a stored value with a new lock holder's fencing token, so that unfinished writes by earlier holders
# count as older. It returns 1 on success, and 0 if this server's copy is not the expected one. The arguments are:
#   1-4. the new holder's lock name, fencing token, lock request id and registration number
#   5-6. the token and registration number of the client that wrote the expected copy
#   7-8. the version number and write id of the expected copy
#   9. the new version number
COMMIT = _script(r"""
if not same then return 0 end
if at == ARGV[2] and within == ARGV[4] then return 1 end
if not stands or at ~= ARGV[5] or within ~= ARGV[6] or version ~= ARGV[7] or (op or '') ~= ARGV[8] then return 0 end
stamp(ARGV[9])
call('HDEL', meta, 'op', 'applied')
return 1
""")

# This script returns all the data and metadata of a replicated record, for copying it to another Redis server.
# `CellContent.of` parses the reply.
DUMP = _script(r"""
local content = value()
return {at, within, version, op or '', applied or '', content and 1 or 0, content or '',
  turnstile or '', token or '0', claim or '', opening or '0', call('HGETALL', entries)}
""")

# This script overwrites a replicated record on a Redis server that has missed a write. It returns 1 on success.
# The arguments are:
#   1-4. the writer's lock name (`turnstile`), fencing token, lock request id and registration number
#   5. the version number
#   6 and up. the record's data
RESTORE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return 0 end
if not same and not newer() then return 0 end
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
# The reply is {outcome, stored fencing token, version, a success flag for each update}. The three outcomes are:
#   1: success
#   0: another writer has taken over
#   3: this server has missed an earlier write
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

# This script reads a lock-protected record, which consists of a value and a dictionary. The arguments are:
#   1. '1' to read the value
#   2. 'all' to read the whole dictionary, or 'keys' followed by the keys to read
# The reply is a list:
#   1. 0 if this server may have lost the record, else 1
#   2-5. the record's version, in four fields
#   6. 1 if the record was deleted
#   7-8. the fencing token and request id of the latest lock holder
#   9-10. the value and the dictionary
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

# This script deletes a replicated value on one Redis server, and returns whether it existed. It leaves a tombstone for
# a day. Otherwise read repair could restore the value from a server that missed the deletion.
DROP = _script(r"""
if not found[5] and not token then return 0 end
call('DEL', meta, entries)
call('HSET', meta, 'dropped', 1, 'at', at, 'in', within, 'version', string.format('%.0f', tonumber(version) + 1))
call('PEXPIRE', meta, 86400000)
return dropped and 0 or 1
""")
