"""The Lua scripts for exclusive locks on Redis, optimized for speed.

Semaphores, and queues that notify clients of every change, use the general scripts in the module `scripts` instead.

An exclusive lock is stored in a single hash, whose key ends in ``h``. Without contention, an operation costs a few
reads and one write. Each script starts with straight-line code for the common cases, because defining a Lua
function costs time on every call.

Four fields of the hash describe the lock itself:

    v       the version of the storage format
    t       the last fencing token
    u       the end of the lock's reserved range of tokens (see below)
    m       the TTL that a request must have to take the fast path (see below)

The holder and the waiters are stored in one of two forms. The short form is for a holder that has had no waiter
behind it. It is a single field:

    l<id>   the holder's record; deleting this field releases the lock

The scripts recognize the short form by the size of the hash, which must then have exactly five fields.

The long form is used whenever the hash has to store more, for example a waiter. It has these fields:

    o       the id of the holder
    f       when the holder's lease began or was last renewed
    d       the holder's TTL
    w       '1' if the holder was told that others are waiting
    y, z    the ids of the first and the last waiter
    e       when the last waiter arrived, if known
    c<id>   the record of a holder or waiter
    n<id>   the id of the next waiter behind this one
    p<id>   the id of the previous waiter
    x<id>   a tombstone: 1 if it was in the queue, else 0, followed by the time when it expires

A record starts with 16 digits for the time when the lease began or was renewed, and 16 digits for the token. The packed
TTL, notification channel, owner and payload follow, and for a holder that has waited, the time of its admission. Times
are strings of microseconds since 1970. They all have the same length, so they can be compared as they are.

A waiter whose lease has expired is removed when its turn comes, or when the waiter behind it asks for its status.

Fencing tokens are timestamps from the server's clock. They must increase even if that clock is set back, so the highest
token is saved in a key that all locks of a namespace share.

Writing that shared key on every request would be slow. So from its second use on, a lock reserves tokens in advance.
For example, at 12:00:00 it saves 12:00:10 as the highest token. For those ten seconds, requests with an unchanged TTL
take a fast path. They write only to the lock's hash, and need not even extend its expiry time.

The lock must remember its reservation even if its hash expires, in case the clock is then set back. So ``u`` is copied
to a separate key, which ends in ``:t`` and lasts for an hour. At its first use a lock has no reservation, and its token
is in the shared key. So that release may delete the hash: `DELETE_LOCK`.

`first_release` says when a lock is stored in the layout of `scripts` instead. The scripts here then reply `OTHER`.
"""

from __future__ import annotations

from ..._transport.redis.script import Script
from ...contract import LAYOUT, TOMBSTONE_S
from .first_release import IN_OLDER_LAYOUT
from .scripts import TOKENS

LOCK_LAYOUT = f"{LAYOUT}.1"

_CONSTANTS = (
    f"local LAYOUT, OTHER, TOMBSTONE_MS = '{LOCK_LAYOUT}', '{IN_OLDER_LAYOUT.decode()}', {TOMBSTONE_S * 1000:.0f}"
)

_TIME = r"""
local call = redis.call
local time = call('TIME')
local now = time[1] .. time[2]
if #now < 16 then now = time[1] .. ('00000' .. time[2]):sub(-6) end
"""

_COMMON = r"""
local FREE = 4  -- how many fields a lock has that nobody holds
local h, id, ttl, size
local holder, start, span, first, last, wanted, top, limit, usual, tombstone, record

-- Return the fields of a claim's record: lease start, token, TTL, notification channel, owner and payload.
local function parse(text)
  return string.sub(text, 1, 16), string.sub(text, 17, 32), cmsgpack.unpack(string.sub(text, 33))
end

-- Return how many ms remain of a lease that began at `since` (in microseconds) and lasts `length` ms.
local function left_ms(since, length)
  return length - (now - since) / 1000
end

local function tell(channel, text)
  if channel ~= '' then redis.pcall('PUBLISH', channel, text) end
end

-- Make sure that the lock's hash does not expire within the next `ms` milliseconds.
local function live(ms)
  if call('PTTL', h) < ms then call('PEXPIRE', h, string.format('%.0f', ms + 10000)) end
end

-- Remove the holder, and grant the lock to the first waiter whose lease has not expired.
local function pass_on()
  call('HDEL', h, 'c' .. holder)
  while first ~= '' do
    local next = first
    local text, behind = unpack(call('HMGET', h, 'c' .. next, 'n' .. next))
    local since, _, length, channel = parse(text)
    first = behind or ''
    if first == '' then last = '' end
    call('HDEL', h, 'n' .. next, 'p' .. first)
    if since > now then since = now end
    if left_ms(since, length) > 0 then
      holder, start, span, wanted = next, since, length, first == '' and '0' or '1'
      text = text .. cmsgpack.pack(now)
      if holder == id then record = text end  -- a renewal stores this again
      call('HSET', h, 'o', holder, 'f', start, 'd', span, 'w', wanted, 'y', first, 'z', last, 'e', '',
        'c' .. holder, text)
      tell(channel, (first == '' and 'a' or 'b') .. holder)
      return
    end
    call('HDEL', h, 'c' .. next)
    if next == id then record = nil end
  end
  holder = nil
  call('HDEL', h, 'o', 'f', 'd', 'w', 'y', 'z', 'e')
end

-- Remove the waiter with the id `one` from the doubly linked list of waiters. The waiter behind it is told to ask
-- again, since it now follows a claim that may expire sooner.
local function remove(one)
  local before, behind = unpack(call('HMGET', h, 'p' .. one, 'n' .. one))
  call('HDEL', h, 'c' .. one, 'p' .. one, 'n' .. one)
  if behind and behind ~= id then
    local _, _, _, channel = parse(call('HGET', h, 'c' .. behind))
    tell(channel, 'c' .. behind)
  end
  if not before then
    first = behind or ''
    call('HSET', h, 'y', first)
  elseif behind then
    call('HSET', h, 'n' .. before, behind)
  else
    call('HDEL', h, 'n' .. before)
  end
  if not behind then
    last = before or ''
    call('HSET', h, 'z', last, 'e', '')
  elseif before then
    call('HSET', h, 'p' .. behind, before)
  else
    call('HDEL', h, 'p' .. behind)
  end
end

-- Load the lock, and the record of the request `id`, into the variables declared above. Convert the short storage form
-- to the long one. If the holder's lease has expired, pass the lock to the next waiter. If the lock is stored in a
-- different format, do nothing but return that format's version.
local function read()
  local layout
  layout, holder, start, span, first, last, wanted, top, limit, usual, tombstone, record = unpack(
    call('HMGET', h, 'v', 'o', 'f', 'd', 'y', 'z', 'w', 't', 'u', 'm', 'x' .. id, 'c' .. id))
  if layout and layout ~= LAYOUT then return layout end
  -- Whoever may add a field converts first. So the holder's plain HDEL finds nothing, and it falls back to LEAVE_LOCK,
  -- which passes the lock on.
  if not holder and size == FREE + 1 then
    local fields = call('HGETALL', h)
    for i = 1, #fields, 2 do
      if string.sub(fields[i], 1, 1) == 'l' then
        local text, _ = fields[i + 1]
        holder, first, last, wanted = string.sub(fields[i], 2), '', '', '0'
        start, _, span = parse(text)
        call('HDEL', h, fields[i])
        call('HSET', h, 'o', holder, 'f', start, 'd', span, 'w', wanted, 'y', first, 'z', last, 'e', '', 'c' .. holder,
          text)
        if holder == id then record = text end
      end
    end
  end
  if holder then
    if start > now then  -- the server's clock was set back
      start = now
      call('HSET', h, 'f', start)
    end
    if left_ms(start, span) <= 0 then
      if holder == id then record = nil end
      pass_on()
    end
  end
  if record and holder ~= id then
    local since, _, length = parse(record)
    if since <= now and left_ms(since, length) <= 0 then
      remove(id)
      record = nil
    end
  end
  if tombstone and string.sub(tombstone, 2) <= now then tombstone = nil end
end

-- Return the status of the request `id`, as four numbers separated by spaces:
--   1. the state: 1 for holding, 2 for waiting
--   2. the token
--   3. 1 if it holds the lock and another client wants it, otherwise 0
--   4. in how many ms a waiter should check again; -1 means never
-- Expired waiters directly ahead of the request are removed on the way.
local function status(token)
  if holder == id then return '1 ' .. token .. ' ' .. wanted .. ' -1' end
  local ms
  while not ms do
    local ahead = call('HGET', h, 'p' .. id)
    if ahead then
      local since, _, length = parse(call('HGET', h, 'c' .. ahead))
      if since > now then since = now end
      ms = left_ms(since, length)
      if ms <= 0 then
        remove(ahead)
        ms = nil
      end
    else
      ms = left_ms(start, span)
    end
  end
  return '2 ' .. token .. ' 0 ' .. string.format('%d', math.max(0, math.ceil(ms)))
end

-- Remove expired tombstones.
local function forget()
  local fields = call('HGETALL', h)
  for i = 1, #fields, 2 do
    if string.sub(fields[i], 1, 1) == 'x' and string.sub(fields[i + 1], 2) <= now then
      call('HDEL', h, fields[i])
      size = size - 1
    end
  end
end
"""

# ARGV[4] is 0 to wait, 1 for nowait, or 2 to wait with a hint that the lock is probably held, which saves an HLEN.
# ARGV[5] is a new hash's expiry in ms, since Lua formats numbers slowly. The reply to an admitted claim ends in 0 if
# deleting one field releases it, in 1 if the claim also created the hash, and in -1 if its release needs LEAVE_LOCK.
ENTER_LOCK = Script(
    _CONSTANTS,
    _TIME,
    r"""
local fields = ARGV[4] == '2' and 13 or call('HLEN', KEYS[1])
if fields == 4 then
  -- If these are the four fields, the hash has no claim and no tombstone. Before `u`, the shared key covers the token,
  -- and with the same TTL the hash outlives the lease by a minute.
  local is = call('HMGET', KEYS[1], 'v', 'u', 't', 'm')
  if is[1] == LAYOUT and is[2] and now < is[2] and is[3] < now and is[4] == ARGV[2] then
    call('HSET', KEYS[1], 't', now, 'l' .. ARGV[1], now .. now .. ARGV[3])
    return '1 ' .. now .. ' 0 0'
  end
elseif fields == 0 then
  -- A new name gets the time as its token, unless `next_token` has more to consider: a clock that was set back, the
  -- mark for the first release, or a key ``t``.
  local is = redis.pcall('MGET', KEYS[2], KEYS[3])
  local highest, bound, ends = string.match(is[1] or '', '^(%d+) (%d+) (%d*)$')
  if highest and highest < now and ends < now and not is[2] then
    call('SET', KEYS[2], now .. ' ' .. (bound > now and bound or now) .. ' ' .. ends, 'PX', '86400000')
    call('HSET', KEYS[1], 'v', LAYOUT, 't', now, 'u', now, 'm', ARGV[2], 'l' .. ARGV[1], now .. now .. ARGV[3])
    call('PEXPIRE', KEYS[1], ARGV[5])
    return '1 ' .. now .. ' 0 1'
  end
elseif fields > 12 and ARGV[4] ~= '1' then
  local id = ARGV[1]
  local is = call('HMGET', KEYS[1], 'v', 'u', 't', 'm', 'f', 'd', 'z', 'e', 'c' .. id, 'x' .. id)
  local start, last, since = is[5], is[7], is[8]
  -- With `e` there is a waiter, so the holder was told that it is wanted. This path only appends: an expired holder, a
  -- repeated request and a tombstone are left to the code below.
  if is[1] == LAYOUT and since and since ~= '' and now < is[2] and is[3] < now and is[4] == ARGV[2]
    and start <= now and now - start < is[6] * 1000 and not is[9] and not is[10]
  then
    call('HSET', KEYS[1], 't', now, 'c' .. id, now .. now .. ARGV[3], 'n' .. last, id, 'p' .. id, last, 'z', id,
      'e', now)
    return '2 ' .. now .. ' 0 ' .. math.max(0, ARGV[2] - (now - since) / 1000)
  end
end
""",
    _COMMON,
    TOKENS,
    r"""
h, id, ttl, size = KEYS[1], ARGV[1], ARGV[2], call('HLEN', KEYS[1])
local layout = read()
if layout then return 'L ' .. layout end
if tombstone then return '5 0 0 -1' end
if record then
  -- WAIT covers only the writes of its own connection, and the first attempt came on another.
  call('HDEL', h, '')
  call('HSET', h, 'v', LAYOUT)
  return status(string.sub(record, 17, 32))
end
if holder and wanted ~= '1' then
  local _, _, _, channel = parse(call('HGET', h, 'c' .. holder))
  tell(channel, 'w' .. holder)
  wanted = '1'
  if ARGV[4] == '1' then call('HSET', h, 'w', wanted) end
end
if holder and ARGV[4] == '1' then return '3 0 0 -1' end
local token, older, t = now, false, KEYS[3]
local extends = not (limit and top < now and now < limit and usual == ARGV[2])
if extends then
  -- Removing tombstones reads the whole hash, which is slow for a long queue. So while the lock is held, wait until the
  -- deadline `limit` has passed, instead of doing it for every request with a different TTL.
  if size > FREE and not (holder and now < limit) then forget() end
  local stored = not top and redis.pcall('GET', t)
  if type(stored) ~= 'string' then stored = nil end
  token, limit, older = next_token(KEYS[2], top or stored, top and 10000000 or 0, is_trace(stored))
end
-- Decide whether the short storage form can be used. A hash without a last token (`top`) contains only tombstones, so
-- it must not be mistaken for a free lock even if it has FREE fields.
-- `size` dates from before `read`. If that has freed the lock, `size` is too high, which only chooses the long form.
local alone = not holder and size == (top and FREE or 0)
if extends and top then redis.pcall('SET', t, (older and alone and token or limit) .. ' ', 'PX', 3610000) end
if older and alone then
  -- A free lock has no claim or tombstone to lose, and the key `t` or the shared key has its last token.
  call('DEL', h)
  return OTHER
end
local text = now .. token .. ARGV[3]
if holder then
  local ms
  if last == '' then
    first, ms = id, left_ms(start, span)
    call('HSET', h, 't', token, 'u', limit, 'm', ttl, 'w', wanted, 'c' .. id, text, 'y', id, 'z', id, 'e', now)
  else
    local since, _, length = parse(call('HGET', h, 'c' .. last))
    ms = left_ms(since, length)
    call('HSET', h, 't', token, 'u', limit, 'm', ttl, 'w', wanted, 'c' .. id, text, 'n' .. last, id, 'p' .. id,
      last, 'z', id, 'e', now)
  end
  if extends then live(ttl + 70000) end
  return '2 ' .. token .. ' 0 ' .. string.format('%d', math.max(0, math.ceil(ms)))
end
if alone then
  call('HSET', h, 'v', LAYOUT, 't', token, 'u', limit, 'm', ttl, 'l' .. id, text)
else
  call('HSET', h, 'v', LAYOUT, 't', token, 'u', limit, 'm', ttl, 'c' .. id, text, 'o', id, 'f', now, 'd', ttl,
    'w', '0', 'y', '', 'z', '', 'e', '')
end
live(ttl + 70000)
return '1 ' .. token .. (not alone and ' 0 -1' or top and ' 0 0' or ' 0 1')
""",
)

# ARGV[1] is the field of the short form. While that exists, the hash has no other claim and no tombstone.
DELETE_LOCK = Script("return redis.call('HGET', KEYS[1], ARGV[1]) and redis.call('DEL', KEYS[1]) or 0")

LEAVE_LOCK = Script(
    _CONSTANTS,
    r"""
local call = redis.call
if ARGV[2] == '0' then
  local is = call('HMGET', KEYS[1], 'o', 'y', 'v')
  local holder, next = is[1], is[2]
  -- Neither lease is checked. While `o` names this claim, nobody else was admitted, even if it has expired. The next
  -- one keeps the start of its own lease, so if that is over, its client does not rely on it, and `read` passes the
  -- lock on.
  if holder == ARGV[1] and next ~= '' and is[3] == LAYOUT then
    is = call('HMGET', KEYS[1], 'c' .. next, 'n' .. next)
    local record, behind = is[1], is[2]
    local length, channel = cmsgpack.unpack(record:sub(33))
    local time = call('TIME')
    record = record .. cmsgpack.pack(time[1] .. ('00000' .. time[2]):sub(-6))
    if behind then
      call('HDEL', KEYS[1], 'c' .. holder, 'n' .. next, 'p' .. behind)
      call('HSET', KEYS[1], 'o', next, 'f', record:sub(1, 16), 'd', length, 'y', behind, 'c' .. next, record)
      redis.pcall('PUBLISH', channel, 'b' .. next)
    else
      call('HDEL', KEYS[1], 'c' .. holder)
      call('HSET', KEYS[1], 'o', next, 'f', record:sub(1, 16), 'd', length, 'w', '0', 'y', '', 'z', '', 'e', '',
        'c' .. next, record)
      redis.pcall('PUBLISH', channel, 'a' .. next)
    end
    return 1
  end
end
""",
    _TIME,
    _COMMON,
    r"""
h, id, size = KEYS[1], ARGV[1], call('HLEN', KEYS[1])
-- A server that is out of memory must still accept the tombstone, so the first write is one that needs no memory.
call('HDEL', h, '')
local layout = read()
if layout then return 'L ' .. layout end
-- A repeated request gets the first one's outcome, or a lost reply would look like a lost lease.
if tombstone then return tonumber(string.sub(tombstone, 1, 1)) end
local existed = record and 1 or 0
-- While the namespace is marked, a delayed enter would use the older layout, so its tombstone has to be there.
if existed == 0 and size == 0 and now < (string.match(call('GET', KEYS[2]) or '', ' (%d+)$') or '') then
  return OTHER
end
if holder == id then
  pass_on()
elseif record then
  remove(id)
end
-- A claim that is missing may still be on its way.
if existed == 0 or ARGV[2] == '1' then
  call('HSET', h, 'v', LAYOUT, 'x' .. id, existed .. string.format('%.0f', now + TOMBSTONE_MS * 1000))
  live(TOMBSTONE_MS)
  size = call('HLEN', h)
  if size % 64 == 0 then forget() end
end
return existed
""",
)

# Each lock has one key and three arguments: the claim's id, the TTL in ms, and the TTL and channel in MessagePack.
RENEW_LOCKS = Script(
    _CONSTANTS,
    _TIME,
    r"""
local replies, missing, clock = {}, false, now + 0
for i = 1, #KEYS do
  local key, ttl, changed = KEYS[i], ARGV[3 * i - 1], ARGV[3 * i]
  local field = 'l' .. ARGV[3 * i - 2]
  local text = call('HGET', key, field)
  local age = text and clock - text:sub(1, 16)
  if text and age >= 0 and age < ttl * 1000 and text:sub(33, 32 + #changed) == changed then
    -- The key outlives the lease by a minute. So check its expiry only at the first renewal in each 50 s period.
    if age > clock % 50000000 and call('PTTL', key) < ttl + 60000 then call('PEXPIRE', key, math.ceil(ttl) + 70000) end
    -- A server that is out of memory refuses this, and `store` below gets around that.
    if redis.pcall('HSET', key, field, now .. text:sub(17)) == 0 then
      local reply = '1 ' .. text:sub(17, 32) .. ' 0 -1'
      if #KEYS == 1 then return reply end
      replies[i] = reply
    end
  end
  missing = missing or not replies[i]
end
if not missing then return table.concat(replies, ' ') end
""",
    _COMMON,
    r"""
-- Return the record `text` with its lease restarted now. `changed` is the packed TTL and notification channel to use.
local function renewed(text, changed)
  if string.sub(text, 33, 32 + #changed) == changed then return now .. string.sub(text, 17) end
  local _, token, _, _, owner, payload, admitted = parse(text)
  return now .. token .. changed .. cmsgpack.pack(owner, payload) .. (admitted and cmsgpack.pack(admitted) or '')
end

-- Set fields of the lock's hash. A server that is out of memory refuses HSET as a script's first write. In that case,
-- do a harmless HDEL and try again.
local function store(...)
  if type(redis.pcall('HSET', h, ...)) == 'table' then
    call('HDEL', h, '')
    call('HSET', h, ...)
  end
end

-- Renew the request for the lock KEYS[i], and return its status.
local function renew(i)
  local changed = ARGV[3 * i]
  h, id, ttl = KEYS[i], ARGV[3 * i - 2], ARGV[3 * i - 1]
  local alone = call('HGET', h, 'l' .. id)
  if alone then
    local since, token, length = parse(alone)
    if since > now or left_ms(since, length) > 0 then
      live(ttl + 60000)
      store('l' .. id, renewed(alone, changed))
      return '1 ' .. token .. ' 0 -1'
    end
    call('HDEL', h, 'l' .. id)
    return '4 0 0 -1'
  end
  size = call('HLEN', h)
  local layout = read()
  if layout then return 'L ' .. layout .. ' 0 -1' end
  if not record then return '4 0 0 -1' end
  live(ttl + 60000)
  store('c' .. id, renewed(record, changed))
  if holder == id then
    start, span = now, ttl
    call('HSET', h, 'f', start, 'd', span)
  end
  return status(string.sub(record, 17, 32))
end

for i = 1, #KEYS do replies[i] = replies[i] or renew(i) end
return table.concat(replies, ' ')
""",
)

_CLAIMS = r"""
-- Return a lock's holder and waiters, in that order, without those that have expired. Each item has the id, the record,
-- the time when the lease began or was renewed, and 1 for the holder or 0 for a waiter.
local function claims(key)
  -- With a size of 0, `read` keeps the short form, so that a look does not slow the holder's release.
  h, id, size = key, '', 0
  local layout = read()
  if layout then return nil, layout end
  local found, fields, all = {}, {}, call('HGETALL', h)
  local function add(field, since, admitted)
    local one, text = string.sub(field, 2), fields[field]
    local began, _, length = parse(text)
    since = since or began
    if since > now then  -- the clock was set back; a dead claim would be shown until the clock has caught up
      since = now
      redis.pcall('HSET', h, field, now .. string.sub(text, 17))
    end
    if left_ms(since, length) > 0 then found[#found + 1] = {one, text, since, admitted} end
  end
  for i = 1, #all, 2 do
    fields[all[i]] = all[i + 1]
    if string.sub(all[i], 1, 1) == 'l' then add(all[i], nil, 1) end
  end
  if holder then add('c' .. holder, start, 1) end
  local next = first
  while next and next ~= '' do
    add('c' .. next, nil, 0)
    next = fields['n' .. next]
  end
  return found
end
"""

LOOK_LOCK = Script(
    _CONSTANTS,
    _TIME,
    _COMMON,
    _CLAIMS,
    r"""
local found, layout = claims(KEYS[1])
if layout then return 'L ' .. layout end
local reply = {#found > 0 and 1 or 0}
for _, one in ipairs(found) do
  local _, token, length, _, owner, payload, admitted = parse(one[2])
  reply[#reply + 1] = {one[1], token, 1, one[4], owner, payload, string.format('%.3f', (now - token) / 1000),
    string.format('%.3f', left_ms(one[3], length)), math.floor(((admitted or token) - token) / 1000)}
end
return reply
""",
)

COUNT_IN_LOCKS = Script(
    _CONSTANTS,
    _TIME,
    _COMMON,
    _CLAIMS,
    r"""
local reply = {}
for i, key in ipairs(KEYS) do
  local found = claims(key) or {}
  reply[i] = #found > 0 and {1, 0, 1, #found - 1} or {0, 0, 0, 0}
end
return reply
""",
)
