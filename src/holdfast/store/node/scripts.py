"""The server side of the replicated store, as Lua scripts for Redis. There is one script for each kind of request.

`node.StoreNode` implements the same requests in Python.

All Redis keys of a store begin with ``holdfast:store:NAME:``, with colons in the name escaped. After that
prefix comes one of these:

- ``node``: the server's status record (`NodeMarker`).
- ``beats``: a Redis hash from the names of this node and of some others to their `NodeBeat`.
- ``00ff:KEY``: the record of a user's key. Here 00ff is the key's partition number, in hex.
- ``expiring``: a sorted set of the keys with large values that expire, by the time at which each may be freed.
- ``hints:NODE``: a Redis hash of writes that the server NODE missed, kept here for later delivery.
- ``hinted``: the set of servers for which such writes are kept.
- ``turn:00ff:KEY``: the queue of clients waiting to update a key. Each entry has a client ID and an expiry time.
- ``swept``: where the probes of a full server go on looking for tombstones to purge.
- ``none``: a key that never exists. The health check uses it to test whether the server accepts writes.

The connection appends the Redis server's run ID to the arguments of every script.

When you change a script, mind two pitfalls of Lua. Numbers are exact only below 2^53, and must be formatted with
``%.0f``. And ``<`` compares strings by the server's locale.
"""

from __future__ import annotations

from ...engines.redis.scripts import Script
from ..data import marker, record
from ..data.requests import MOST_HINTS, MOST_TURNS

_NUMBERS = (
    f"local LAYOUT, RECORDS, HEAD = '{marker.LAYOUT.decode()}', {record.LAYOUT}, {record.HEAD_BYTES}\n"
    f"local MOST_HINTS, MOST_TURNS = {MOST_HINTS}, {MOST_TURNS}\n"
    f"local HELD = {record.HELD_MS}\n"
    f"local GRACE = {record.GRACE_MS}\nlocal SMALL = {record.SMALL_BYTES}\nlocal FREED_AFTER = {record.FREED_AFTER_MS}"
)

# Redis can only expire a whole key, but a record's header has to stay as a tombstone. So probes, and the writes of
# values that expire, cut off the values that are due.
_EXPIRING = r"""
local function free_expired(prefix, now, most)
  local call, index = redis.call, prefix .. 'expiring'
  local due = redis.pcall('ZRANGEBYSCORE', index, 0, string.format('%.0f', now), 'LIMIT', 0, most)
  -- After this first write, a server that is out of memory accepts the others as well.
  if not due[1] or type(redis.pcall('ZREMRANGEBYRANK', index, 0, #due - 1)) ~= 'number' then return end
  for _, name in ipairs(due) do
    local key = prefix .. name
    local head, left = call('GETRANGE', key, 0, HEAD - 1), call('PTTL', key)
    if left > 0 and string.byte(head) == RECORDS and call('STRLEN', key) > SMALL then
      local flags, _, _, _, expires = struct.unpack('>BI8I8I8I8', head, 2)
      if flags % 2 == 0 and expires <= now then
        head = string.char(RECORDS, flags + 1) .. string.sub(head, 3, flags < 2 and 34 or HEAD)
        call('SET', key, head, 'PX', left)
      end
    end
  end
end

-- Store a value that expires, or a tombstone. It is kept for another GRACE ms, so that all replicas learn of it.
-- `held` is as in `Record.kept_until_ms`, and `freed` is `Record.freed_at_ms`.
-- For caches, see `WriteRecords.is_cache`.
local function write_ending(key, data)
  local call, time = redis.call, redis.call('TIME')
  local now, prefix = time[1] * 1000 + math.floor(time[2] / 1000), string.sub(KEYS[1], 1, -5)
  local flags, _, counter, writer, expires = struct.unpack('>BI8I8I8I8', data, 2)
  local index, name = prefix .. 'expiring', string.sub(key, #prefix + 1)
  local keep_ms = math.max(expires - now, 0) + GRACE
  local compared = tonumber(string.match(call('GET', KEYS[1]), ' (%d+)$'))
  local held = expires > 0 and now - compared <= GRACE / 2 and HELD or 0
  if flags % 2 == 1 then
    call('DEL', key) -- after a DEL, a server that is out of memory accepts the SET as well
    redis.pcall('ZREM', index, name)
    return call('SET', key, data, 'PX', string.format('%.0f', keep_ms + held))
  end
  local freed = expires + math.max(0, math.min(GRACE, now - math.floor(counter / 1000))) + FREED_AFTER
  if ARGV[#ARGV - 1] ~= 'cache' then keep_ms = keep_ms + held end
  local former_ms = ARGV[#ARGV - 1] == 'cache' and call('PTTL', key) or -1 -- -1 is for ever, and -2 for no key
  if former_ms ~= -1 then keep_ms = math.min(keep_ms, math.max(former_ms, freed - now, FREED_AFTER)) end
  local is_listed = #data > SMALL and now + keep_ms > freed + FREED_AFTER
  if is_listed then free_expired(prefix, now, 4) end
  call('SET', key, data, 'PX', string.format('%.0f', keep_ms))
  if is_listed then
    redis.pcall('ZADD', index, string.format('%.0f', freed), name)
    if writer % 16 == 0 then -- a server that evicts keys leaves their entries behind
      local listed, keys = redis.pcall('ZCARD', index), redis.pcall('DBSIZE')
      if type(listed) == 'number' and type(keys) == 'number' and listed > keys then
        call('ZREMRANGEBYRANK', index, 0, math.min(listed - keys, 64) - 1)
      end
    end
  end
end
"""

_BASE = r"""
local call, unpack = redis.call, struct.unpack
local run = ARGV[#ARGV]

local function milliseconds()
  local time = call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

-- Parse the server's status record (`NodeMarker`). Return its fields: store, epoch, state, incarnation, run ID and
-- compared_ms. Return nil if the record is in the format of another holdfast release.
local function marker_of(data)
  local layout, rest = string.match(data, '^(%S+) (.*)$')
  if layout ~= LAYOUT then return nil end
  return string.match(rest, '^(%S+) (%d+) (%S+) (%S+) (%S+) (%d+)$')
end

local function write_marker(store, epoch, state, incarnation, run, compared)
  local data = table.concat({LAYOUT, store, epoch, state, incarnation, run, compared}, ' ')
  call('DEL', KEYS[1]) -- after a DEL, a server that is out of memory accepts the SET as well
  call('SET', KEYS[1], data)
  return data
end

-- Check that this server may serve the request. ARGV[1] is the store's ID, and ARGV[2] is the version of its server
-- list (the epoch). If the client's epoch is newer, store it. Return the server's state, incarnation and compared_ms,
-- or nil and the reply that refuses the request.
local function admit()
  local data = call('GET', KEYS[1])
  if not data then return nil, {'-', 'unknown', ''} end
  local store, epoch, state, incarnation, of, compared = marker_of(data)
  if not store then return nil, {'L', data} end
  if store ~= ARGV[1] then return nil, {'-', 'foreign', store} end
  if of ~= run then return nil, {'-', 'unknown', ''} end
  if tonumber(epoch) > tonumber(ARGV[2]) then return nil, {'-', 'later', epoch} end
  if tonumber(epoch) < tonumber(ARGV[2]) then write_marker(store, ARGV[2], state, incarnation, of, compared) end
  return state, incarnation, compared
end

-- Compare two 24-byte versions, which start at the given positions in the strings `left` and `right`. Return -1 if the
-- left one is lower, 0 if they are equal, and 1 if it is higher.
local function compare(left, left_at, right, right_at)
  local a, b, c = unpack('>I8I8I8', left, left_at)
  local x, y, z = unpack('>I8I8I8', right, right_at)
  if a ~= x then return a < x and -1 or 1 end
  if b ~= y then return b < y and -1 or 1 end
  if c ~= z then return c < z and -1 or 1 end
  return 0
end

-- A record starts with these bytes: 1 format, 2 flags (1 for deleted, 2 for fenced), 3-26 version, 27-34 expiry time in
-- ms. A fenced record continues with its fence, the lowest version that may still be written.
-- NONE is the version zero. ABSENT stands in for the record of a key that does not exist.
local NONE = string.rep('\0', 24)
local ABSENT = string.char(RECORDS, 1) .. NONE .. string.rep('\0', 8)

-- Return the position of the fence in the record `data`, or nil if it has none.
local function fence_at(data)
  return math.floor(string.byte(data, 2) / 2) % 2 == 1 and 35 or nil
end

local function fence_of(data)
  return fence_at(data) and string.sub(data, 35, HEAD) or NONE
end

local function with_fence(data, fence)
  if compare(fence, 1, NONE, 1) == 0 then return data end
  local flags, rest = string.byte(data, 2), HEAD + 1
  if not fence_at(data) then flags, rest = flags + 2, 35 end
  return table.concat({string.sub(data, 1, 1), string.char(flags), string.sub(data, 3, 34), fence,
    string.sub(data, rest)})
end

-- Return the record's version or its fence, whichever is higher.
local function highest_of(data)
  local at = fence_at(data)
  if at and compare(data, at, data, 3) > 0 then return string.sub(data, at, HEAD) end
  return string.sub(data, 3, 26)
end

local function write(key, data)
  if unpack('>I8', data, 27) > 0 or string.byte(data, 2) % 2 == 1 then
    write_ending(key, data)
  else
    call('SET', key, data)
  end
end

-- Purge a record that ended before the time `before`, unless a late copy or a renewal has prolonged its grace.
local function purge(key, expires, before)
  if expires > 0 and expires < before and call('PTTL', key) <= HELD then redis.pcall('DEL', key) end
end

local function head_of(key)
  local data = call('GETRANGE', key, 0, HEAD - 1)
  if data == '' then return ABSENT end
  return data
end

-- Return an error reply if the record is in the format of another holdfast release, and otherwise false.
local function other_layout(data)
  return string.byte(data, 1) ~= RECORDS and {'L', string.sub(data, 1, 1)}
end
"""


def _script(body: str) -> Script:
    return Script(_NUMBERS, _EXPIRING, _BASE, body)


# The Lua scripts in this file run on Redis. They report an error by returning one of these lists:
# - {'-', why, detail}: the request was refused.
# - {'L', data}: the stored data is unreadable, because another version of holdfast wrote it in a different format.

# This Lua code is the fast path at the top of the script that writes values. It handles a plain write of one value. It
# comes before the script's helper functions, because defining those takes longer than the write itself.
_PLAIN_WRITE = r"""
if #KEYS == 2 and string.byte(ARGV[3], 2) == 0 then
  local call, unpack, new = redis.call, struct.unpack, ARGV[3]
  local layout, store, epoch, state, of =
    string.match(call('GET', KEYS[1]) or '', '^([^ ]+) ([^ ]+) ([^ ]+) ([^ ]+) [^ ]+ ([^ ]+) ')
  if layout == LAYOUT and store == ARGV[1] and epoch == ARGV[2] and of == ARGV[5] then
    local stored = call('GETRANGE', KEYS[2], '0', '25')
    local token, counter, _, expires = unpack('>I8I8I8I8', new, 3)
    local format, flags, old_token, old_counter = RECORDS, 0, 0, 0
    if stored ~= '' then format = string.byte(stored) end
    if stored ~= '' and format == RECORDS then flags, old_token, old_counter = unpack('>BI8I8', stored, 2) end
    if format == RECORDS and flags < 2 and token == old_token and counter > old_counter then
      if expires > 0 then write_ending(KEYS[2], new) else call('SET', KEYS[2], new) end
      return {state, 'k'}
    end
  end
end
"""

# This script writes versioned values to one replica of the key-value store.
# KEYS: the replica's metadata key, then the keys to write.
# ARGV: the store's ID, the client's configuration version, the values, then 'cache' if the store is one.
# Reply: the replica's state, such as "serving", and a string with one letter per value:
#   "k": stored.
#   "n": not stored, because the replica has a newer value.
#   "f": refused, because of a Paxos promise to reject older versions.
# Then comes the key's highest known version, for each "n" or "f".
WRITE_RECORDS = Script(
    _NUMBERS,
    _EXPIRING,
    _PLAIN_WRITE,
    _BASE,
    r"""
local state, refusal = admit()
if not state then return refusal end
-- The same as `record.outlives`.
local function outlives(later, ended)
  local counter, _, old, _, ended_ms = unpack('>I8', later, 11), unpack('>I8I8I8I8', ended, 3)
  return ended_ms > 0 and counter > old and counter > (ended_ms + GRACE / 2) * 1000
end
local outcomes, reply = {}, {state, ''}
for i = 2, #KEYS do
  local new, stored = ARGV[i + 1], head_of(KEYS[i])
  local wrong = other_layout(stored)
  if wrong then return wrong end
  local order = compare(new, 3, stored, 3)
  if order < 0 and outlives(new, stored) or order > 0 and outlives(stored, new) then order = -order end
  local fence, own = fence_of(stored), fence_of(new)
  local raises = compare(own, 1, fence, 1) > 0
  if raises then fence = own end
  if order == 0 then
    outcomes[i - 1] = 'k'
    if raises then write(KEYS[i], with_fence(call('GET', KEYS[i]) or ABSENT, fence)) end
  elseif fence_at(stored) and compare(new, 3, stored, 35) < 0 then
    outcomes[i - 1] = 'f'
  elseif order < 0 then
    outcomes[i - 1] = 'n'
  else
    outcomes[i - 1] = 'k'
    write(KEYS[i], with_fence(new, fence))
  end
  if outcomes[i - 1] ~= 'k' then reply[#reply + 1] = highest_of(stored) end
end
reply[2] = table.concat(outcomes)
return reply
""",
)

# This script is the prepare phase of Paxos: a replica promises to reject writes to a key below a minimum version.
# KEYS: the replica's metadata key, then the key in question.
# ARGV: the store's ID, the client's configuration version, then the minimum version (`fence`).
# Reply: the replica's state, "k" for promised or "f" for refused, the key's stored record, and compared_ms.
RAISE_FENCE = _script(r"""
local state, refusal, compared = admit()
if not state then return refusal end
local data, fence = call('GET', KEYS[2]), ARGV[3]
if not data or data == '' then data = ABSENT end
local wrong = other_layout(data)
if wrong then return wrong end
if compare(fence, 1, fence_of(data), 1) == 0 and compare(data, 3, fence, 1) <= 0 then
  return {state, 'k', data, compared}
end
local highest = highest_of(data)
if compare(fence, 1, highest, 1) <= 0 then
  return {state, 'f', string.sub(data, 1, fence_at(data) and HEAD or 34), compared}
end
data = with_fence(data, fence)
write(KEYS[2], data)
return {state, 'k', data, compared}
""")

# Clients that want to update the same key wait in a queue. This script adds a client to it, or renews its entry.
# KEYS[1]: the queue.
# ARGV[1]: the client's ID.
# ARGV[2]: the entry's lifetime in ms, if the client is first in the queue.
# ARGV[3]: the entry's lifetime in ms otherwise.
# Reply: the number of clients ahead of it.
TAKE_TURN = _script(r"""
local now, queue, ahead = milliseconds(), {}, nil
for client, ends in string.gmatch(call('GET', KEYS[1]) or '', '(%d+) (%d+)') do
  if client == ARGV[1] then ahead = #queue end
  if client == ARGV[1] or tonumber(ends) > now then queue[#queue + 1] = client .. ' ' .. ends end
end
ahead = ahead or #queue
if ahead < MOST_TURNS then
  queue[ahead + 1] = ARGV[1] .. ' ' .. string.format('%.0f', now + (ahead == 0 and ARGV[2] or ARGV[3]))
  call('SET', KEYS[1], table.concat(queue, ' '), 'PX', ARGV[2])
end
return ahead
""")

# Clients that want to update the same key wait in a queue. This script removes a client from that queue.
# KEYS[1]: the queue.
# ARGV[1]: the client's ID.
# Reply: 1 if the client was first in the queue, else 0.
END_TURN = _script(r"""
local queue, ahead = {}, nil
for client, ends in string.gmatch(call('GET', KEYS[1]) or '', '(%d+) (%d+)') do
  if client == ARGV[1] then ahead = #queue else queue[#queue + 1] = client .. ' ' .. ends end
end
if ahead and queue[1] then
  call('SET', KEYS[1], table.concat(queue, ' '), 'PX', math.max(1, call('PTTL', KEYS[1])))
elseif ahead then
  call('DEL', KEYS[1])
end
return ahead == 0 and 1 or 0
""")

# This script saves writes on behalf of an unavailable replica, for later delivery (hinted handoff).
# KEYS[1]: this server's metadata.
# KEYS[2]: the Redis hash of writes saved for that replica.
# KEYS[3]: the set of all replicas with writes saved here.
# ARGV: the store's ID, the client's configuration version, the replica's name, then pairs of key and value.
# Reply: the number of writes saved.
# If memory runs out, the remaining writes are dropped without an error, since an error would fail all other requests
# in the client's batch too.
STORE_HINTS = _script(r"""
local state, refusal = admit()
if not state then return refusal end
local kept, room = 0, MOST_HINTS - call('HLEN', KEYS[2])
for i = 4, #ARGV - 1, 2 do
  local old = call('HGET', KEYS[2], ARGV[i])
  if (old or room > 0) and compare(ARGV[i + 1], 3, old or ABSENT, 3) > 0 then
    if type(redis.pcall('HSET', KEYS[2], ARGV[i], ARGV[i + 1])) ~= 'number' then break end
    if not old then room = room - 1 end
    kept = kept + 1
  end
end
if kept > 0 then
  call('PEXPIRE', KEYS[2], GRACE)
  call('SADD', KEYS[3], ARGV[3])
end
return kept
""")

# A Lua script that checks the health of one Redis server. It also reports which other servers have writes waiting here
# for later delivery (hinted handoff).
#
# KEYS[1]: this server's metadata.
# KEYS[2]: the names of those other servers.
# KEYS[3]: a key that never exists, for a test write.
# KEYS[4]: the beats.
# ARGV[1]: the key prefix of the waiting writes.
# ARGV[2]: '1' to ask for the eviction policy.
# Reply: metadata, time, run ID, error of the test write, uptime in seconds, eviction policy, the real run ID of a
# server that syncs, the beats, then the names in KEYS[2].
PROBE = _script(r"""
local tried = redis.pcall('SET', KEYS[3], '', 'XX') -- changes nothing, but fails whenever other writes would
local refuses = type(tried) == 'table' and tried.err or ''
free_expired(string.sub(KEYS[1], 1, -5), milliseconds(), 1000)
if string.find(refuses, 'OOM') then -- a full server is not repaired, so it has to purge by time alone
  local prefix, overdue = string.sub(KEYS[1], 1, -5), milliseconds() - GRACE
  local page = call('SCAN', call('GET', prefix .. 'swept') or 0, 'COUNT', 1000)
  for _, key in ipairs(page[2]) do
    if string.sub(key, 1, #prefix) == prefix and string.find(key, '^%x%x%x%x:', #prefix + 1) then
      local head = head_of(key)
      if not other_layout(head) then purge(key, unpack('>I8', head, 27), overdue) end
    end
  end
  redis.pcall('DEL', prefix .. 'swept') -- after a DEL, a server that is out of memory accepts the SET as well
  redis.pcall('SET', prefix .. 'swept', page[1], 'PX', GRACE)
end
local marker = call('GET', KEYS[1]) or ''
local info = (marker == '' or run == 'synced') and redis.pcall('INFO', 'server')
if type(info) ~= 'string' then info = '' end
local up = marker == '' and string.match(info, 'uptime_in_seconds:(%d+)') or ''
local process = run == 'synced' and string.match(info, 'run_id:(%w+)') or ''
local memory = ARGV[2] == '1' and redis.pcall('INFO', 'memory') -- allowed also where CONFIG is not
if type(memory) ~= 'string' then memory = '' end
local limit, evicts = string.match(memory, '\nmaxmemory:(%d+)'), string.match(memory, 'maxmemory_policy:([%w-]+)')
if limit == '0' or evicts == 'noeviction' then evicts = '' end
local reply = {marker, string.format('%.0f', milliseconds()), run, refuses, up, evicts or '', process,
  call('HGETALL', KEYS[4])}
for _, node in ipairs(call('SMEMBERS', KEYS[2])) do
  if call('EXISTS', ARGV[1] .. node) == 1 then
    reply[#reply + 1] = node
  elseif refuses == '' then
    call('SREM', KEYS[2], node)
  end
end
return reply
""")

# KEYS: the marker, then the beats. ARGV: the store's ID, the epoch, follows_ms, then pairs of a name and a beat.
KEEP_BEATS = _script(r"""
local state, refusal = admit()
if not state then return refusal end
local function at_ms(beat) return tonumber(string.match(beat or '0', '^%d+')) end
for i = 4, #ARGV - 1, 2 do
  local stored = at_ms(call('HGET', KEYS[2], ARGV[i]))
  if stored < tonumber(ARGV[3]) then return 0 end
  if stored <= at_ms(ARGV[i + 1]) then call('HSET', KEYS[2], ARGV[i], ARGV[i + 1]) end
end
return 1
""")

# This script makes the Redis server that runs it a member of a replicated store. It does so by writing the server's
# status record, at KEYS[1], and returns that record. The arguments are the store's ID, the version of its server list,
# the server's initial state, and a new ID for the server.
JOIN = _script(r"""
local data, epoch, compared = call('GET', KEYS[1]), ARGV[2], string.format('%.0f', milliseconds())
if data then
  local store, known, _, _, of, before = marker_of(data)
  if not store then return {'L', data} end
  if of == run or store ~= ARGV[1] then return data end
  if tonumber(known) > tonumber(epoch) then epoch = known end
  compared = before
end
return write_marker(ARGV[1], epoch, ARGV[3], ARGV[4], run, compared)
""")

# This script sets the state of one replica of the key-value store, for example to "serving" once it has all its data.
# KEYS[1]: the replica's metadata.
# ARGV[1], ARGV[2]: the store's ID, and the client's configuration version.
# ARGV[3]: the replica's expected ID. A replica gets a new ID whenever it loses its data.
# ARGV[4]: the new state.
# ARGV[5]: a new ID, or '' for no change.
# ARGV[6]: how many ms ago the replica was last known to be up to date, or '' for no change.
# Reply: 1 on success, or 0 if the replica's ID is not the expected one.
CHANGE_STATE = _script(r"""
local state, incarnation, compared = admit()
if not state then return incarnation end
if incarnation ~= ARGV[3] then return 0 end
if ARGV[5] ~= '' then incarnation = ARGV[5] end
if ARGV[6] ~= '' then compared = string.format('%.0f', math.max(0, milliseconds() - ARGV[6])) end
write_marker(ARGV[1], ARGV[2], ARGV[4], incarnation, run, compared)
return 1
""")

# This Lua fragment reads one page of a store's records with SCAN. Its arguments are the cursor, the page size, a
# pattern that matches the records' Redis keys, the length of these keys' common prefix, how many bytes of each
# record to read (0 for all), 1 to renew the grace of tombstones, and `SumRecords.purges_before_ms`.
_SCAN = r"""
local page = call('SCAN', ARGV[1], 'MATCH', ARGV[3], 'COUNT', ARGV[2])
local from, last = tonumber(ARGV[4]) + 1, tonumber(ARGV[5]) - 1
local overdue = milliseconds() - GRACE
local purges_before = math.min(overdue + 1, tonumber(ARGV[7]))

local function read(key)
  local data = call('GETRANGE', key, 0, last)
  if data == '' then return nil end
  local expires = unpack('>I8', data, 27)
  if ARGV[6] ~= '1' then
    purge(key, expires, purges_before)
  elseif expires > 0 and expires < overdue + GRACE * 0.75 then
    call('PEXPIRE', key, string.format('%.0f', GRACE + HELD))
  end
  return not (expires > 0 and expires <= overdue) and data
end
"""

# Return a page of records. Reply: the cursor of the next page, then the stored key and the data of each record.
SCAN_RECORDS = _script(
    _SCAN
    + r"""
local reply = {page[1]}
for _, key in ipairs(page[2]) do
  local data = read(key)
  if data then
    reply[#reply + 1] = string.sub(key, from)
    reply[#reply + 1] = data
  end
end
return reply
"""
)

# This script computes checksums, for finding out whether two replicas have the same data. It scans one page of
# keys, and adds up their hashes by partition (shard). Reply: the cursor of the next page, then pairs of
# partition number and checksum.
SUM_RECORDS = _script(
    _SCAN
    + r"""
local sums, reply = {}, {page[1]}
for _, key in ipairs(page[2]) do
  local data = read(key)
  if data and compare(data, 3, NONE, 1) > 0 then
    local partition = string.sub(key, from, from + 3)
    local digest = redis.sha1hex(string.sub(key, from + 5) .. string.sub(data, 3, 26))
    sums[partition] = ((sums[partition] or 0) + tonumber(string.sub(digest, 1, 12), 16)) % 2^48
  end
end
for partition, sum in pairs(sums) do
  reply[#reply + 1] = partition
  reply[#reply + 1] = string.format('%.0f', sum)
end
return reply
"""
)

# This script reads one page of hints: writes that this node keeps for another node that missed them. Keys: the hash
# of hints for that node. Arguments: the HSCAN cursor and the page size. Reply: the next cursor, then the Redis key
# and the data of each hint.
READ_HINTS = _script(r"""
local page = call('HSCAN', KEYS[1], ARGV[1], 'COUNT', ARGV[2])
local reply = {page[1]}
for _, part in ipairs(page[2]) do reply[#reply + 1] = part end
return reply
""")

# This script deletes hints (writes kept for a node that missed them) after they have been delivered.
# KEYS[1]: the Redis hash that holds the hints for that node.
# ARGV: for each delivered hint, its field in that hash and its version. A hint with a newer version is kept.
# Reply: the number of hints deleted.
DROP_HINTS = _script(r"""
local dropped = 0
for i = 1, #ARGV - 1, 2 do
  local data = call('HGET', KEYS[1], ARGV[i])
  if data and compare(data, 3, ARGV[i + 1], 1) <= 0 then dropped = dropped + call('HDEL', KEYS[1], ARGV[i]) end
end
return dropped
""")

# This script deletes values from one replica of the key-value store, for example after they have moved elsewhere.
# KEYS: the replica's metadata key, then the keys to delete.
# ARGV: the store's ID, the client's configuration version, the version that the client saw for each key, then the
# incarnation that the node must have, or ''.
# A key is kept if it has been overwritten with a newer version since.
# Reply: the number of values deleted.
DROP_RECORDS = _script(r"""
local state, incarnation = admit()
if not state then return incarnation end
if ARGV[#ARGV - 1] ~= '' and ARGV[#ARGV - 1] ~= incarnation then return 0 end
local dropped = 0
for i = 2, #KEYS do
  local data = call('GETRANGE', KEYS[i], 0, HEAD - 1)
  if data ~= '' and compare(data, 3, ARGV[i + 1], 1) <= 0 then
    dropped = dropped + call('DEL', KEYS[i])
    redis.pcall('ZREM', string.sub(KEYS[1], 1, -5) .. 'expiring', string.sub(KEYS[i], #KEYS[1] - 3))
  end
end
return dropped
""")
