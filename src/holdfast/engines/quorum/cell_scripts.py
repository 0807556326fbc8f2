"""The Lua scripts for a cell on one node of a quorum.

A cell is two hashes. One has the entries. The other has the value, the fence and the stamp.

The fence says who may write: ``turnstile``, ``token``, ``claim``, and ``opening``, which rises each time that the
holder opens the cell. Nodes can disagree on it, for example if a client crashes while it opens the cell.

The stamp says which write produced the content: ``at`` and ``in`` are its token and opening, and ``version`` is its
version. ``by`` keeps the writer's token and claim when a later holder raises the fence.

A put is accepted only if both match what the writer expects. So a node that has missed a write refuses further ones,
until it gets a copy of the newest content.
"""

from __future__ import annotations

from ..._transport.redis.script import Script
from .scripts import node_script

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
    return node_script(_CELL, body)


# Where a script takes a fence, that is its arguments 1-4: turnstile, token, claim and opening.

# The reply describes the copy, followed by the value. The outcome is 1 if the fence was raised, 0 if it is outdated,
# and 2 if the cell belongs to another turnstile.
RAISE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return describe(2) end
if not same then
  if not newer() then return describe(0) end
  fence()
end
return describe(1, value())
""")

# This stamps the copy for a new opening, so that unfinished writes of earlier holders count as older. It returns 1, or
# 0 if the copy is not the expected one. The arguments are the fence, the expected copy's token, opening, version and
# op, and the new version.
COMMIT = _script(r"""
if not same then return 0 end
if at == ARGV[2] and within == ARGV[4] and not dropped then return 1 end
if not stands or at ~= ARGV[5] or within ~= ARGV[6] or version ~= ARGV[7] or (op or '') ~= ARGV[8] then return 0 end
stamp(ARGV[9])
call('HDEL', meta, 'op', 'applied')
return 1
""")

DESCRIBE = _script("return describe(1)")

# `CellContent.of` parses the reply.
DUMP = _script("return describe(1, value(), applied or '', call('HGETALL', entries))")

# This overwrites the copy of a node that has missed a write, and returns 1 on success. A node that has lost the cell
# has also forgotten its fence. It takes the copy only from a writer that has raised the fence there since, and has thus
# seen the loss. The arguments are the fence, the version and the content.
RESTORE = _script(r"""
if turnstile and turnstile ~= ARGV[1] then return 0 end
if not same and not (stands and newer()) then return 0 end
if at == ARGV[2] and within == ARGV[4] and tonumber(version) >= tonumber(ARGV[5]) then
  local has_another_put = version == ARGV[5] and ARGV[8] ~= (op or '')
  return has_another_put and 0 or 1
end
return copy(ARGV[2], ARGV[4], 5)
""")

# This is the read repair of an outdated copy, and returns 1 on success. It refuses behind a later fence, whose holder
# may have read other content. The arguments are the fence, the content's token, opening and version, and the content.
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

# The arguments are the fence, the expected version, the op's id, whether to replace the value, the value, and the
# changes. After a write, the reply is {1, version, a digit for each change}. Otherwise it describes the copy, with the
# outcome 0 (another writer has taken over, or the cell was dropped) or 3 (this node has missed a write, or lost the
# cell).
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

# ARGV[1] is '1' to include the value. ARGV[2] is 'all', or 'keys' followed by the keys of the entries to read. The
# reply describes the copy, followed by the value and the entries.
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

# This leaves a tombstone for a day, lest read repair restore the cell from a node that missed the drop. The arguments
# are the token, opening and version of the newest copy, which the tombstone must outrank even on a node that has missed
# writes.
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

# This gives a tombstone the stamp `cell_tombstones.LOWERED`, and returns 1, or 0 if the copy is not the one that the
# caller saw. The arguments are that copy's token, opening and version.
LOWER = _script(r"""
if at ~= ARGV[1] or within ~= ARGV[2] or version ~= ARGV[3] then return 0 end
if dropped then call('HSET', meta, 'at', 0, 'in', 1) end
return 1
""")
