"""The Lua scripts for locks on one node of a quorum. `protocol` combines the nodes' replies.

The hash ``holdfast:quorum:node`` describes the server itself. It has these fields:

    v         the version of the storage format
    run       the run id of the Redis process that is allowed to vote
    floor     a number that every new fencing token must exceed
    longest   the longest TTL that any client has used for a lock, in ms
    whole     1 if the server has certainly lost no cell
    since     when a loss of the server's data was noticed
    loss      when a majority last may have lost claims, as a client has posted it
    ended:NS  when an operator last ended the pause in the namespace NS

The sorted set ``holdfast:quorum:runs`` has the run ids of the server's last processes. The score of each is the count
of stamps at its end: see `losses`.

The hash ``holdfast:quorum:numbers`` has the counters from which fencing tokens come. A new counter starts from the
server's clock. Counters never expire. To limit how many there are, several locks share each counter.

Each lock has keys with these suffixes:

    h   the current holder; the key expires with the holder's lease
    w   a sorted set of the waiters, in order of arrival
    c   a hash with the details of the waiters
    x   a claim's tombstone

The client appends two arguments to every script call. The first says how durable the server's writes are:

    0   the server replies before it writes to disk, so a restart can lose writes
    1   the server writes to disk before it replies, so it loses no writes
    2   like 1, but the server used to be a replica, so it may have missed the last writes of its primary

The second is the server's current run id. If it differs from ``run``, the server has restarted or lost its data. The
scripts then reply ``Q`` and do nothing, until the server is readmitted to the quorum.
"""

from __future__ import annotations

from ..._transport.redis.script import Script
from ...contract import LAYOUT

LAYOUT_LINE = f"local LAYOUT = '{LAYOUT}'"

NODE = r"""
local call, pack, unpack = redis.call, cmsgpack.pack, cmsgpack.unpack
local time = call('TIME')
local now = time[1] * 1000 + time[2] / 1000
local node = call('HMGET', KEYS[1], 'run', 'floor', 'v', 'whole')
if node[3] and node[3] ~= LAYOUT then return 'L ' .. node[3] end
if node[1] ~= ARGV[#ARGV] then return 'Q' end
local floor = tonumber(node[2])
"""

_COMMON = r"""
local NEXT = '\0next'
local TURN_MS = 50
local notes = {}

local function publish(reply)
  for _, one in ipairs(notes) do
    if one[1] ~= '' then redis.pcall('PUBLISH', one[1], one[2]) end
  end
  return reply
end

-- Store the holder's record, which expires with its lease. `held` is a list of these fields:
--   1 request id, 2 attempt number, 3 token, 4 TTL, 5 time of the grant, 6 end of the lease, 7 notification channel,
--   8 owner, 9 payload, 10 whether another client wants the lock, 11 how long it waited, if known,
--   12 until when a renewal relies on this record, if there was one
local function store(key, held)
  call('SET', key, pack(held), 'PX', math.max(1, math.ceil(held[6] - now)))
end

-- Store a record that a renewal relies on. It may date from a failed attempt, whose UNDO is still on its way.
local function store_renewed(key, held)
  held[11], held[12] = held[11] or 0, held[6]
  store(key, held)
end

-- Return the holder's record, or nil if the lock is free or the lease has expired.
local function holder(key)
  local found = call('GET', key)
  if not found then return nil end
  local held = unpack(found)
  if held[6] <= now then return nil end
  if held[6] > now + held[4] then  -- the clock was set back
    held[6] = now + held[4]
    held[12] = held[12] and held[6]
    store(key, held)
  end
  return held
end

-- Return the value of the token counter named `shard`, but at least `floor`. A new counter starts from the clock.
local function number_of(shard)
  local last = tonumber(call('HGET', KEYS[2], shard)) or time[1] * 1000000
  return math.max(last, floor)
end

local function raise(shard, number)
  call('HSET', KEYS[2], shard, string.format('%.0f', number))
end

-- Tell the holder that another client wants the lock, unless it already knows.
local function want(key, held)
  if held[10] ~= 1 then
    held[10] = 1
    store(key, held)
    notes[#notes + 1] = {held[7], 'w' .. held[1]}
  end
end

local function forget(w, c, id)
  call('ZREM', w, id)
  call('HDEL', c, id)
end

-- Return a waiter's record, or nil if it has none or its lease has expired. The record is a list of these fields:
--   1 TTL, 2 arrival time, 3 end of the lease, 4 notification channel, 5 owner, 6 payload
local function waiter(c, id)
  local found = call('HGET', c, id)
  local one = found and unpack(found)
  if not one or one[3] <= now then return nil end
  if one[3] > now + one[1] then  -- the clock was set back
    one[2], one[3] = one[2] - (one[3] - now - one[1]), now + one[1]
    call('HSET', c, id, pack(one))
  end
  return one
end

-- Put a waiter at the end of the queue, also if the clock was set back.
local function append(w, id)
  local last = tonumber(call('ZRANGE', w, -1, -1, 'WITHSCORES')[2]) or 0
  call('ZADD', w, string.format('%.3f', math.max(now, last + 0.001)), id)
end

-- Add a waiter to the queue, or renew its lease without changing its position. `since` dates an earlier wait.
local function await(w, c, id, ttl, channel, owner, payload, since)
  local found = call('HGET', c, id)
  since = math.min(found and unpack(found)[2] or since or now, now)
  if not found then append(w, id) end
  call('HSET', c, id, pack({ttl, since, now + ttl, channel, owner, payload}))
  for _, key in ipairs({w, c}) do
    call('PEXPIRE', key, math.ceil(math.max(call('PTTL', key), ttl + 1000)))
  end
end

-- Notify the first unexpired waiter that the lock is free. If `keeps` is true, also reserve the lock for that waiter
-- for TURN_MS. Otherwise the client that released the lock would always take it back first.
-- All expired waiters ahead of it are removed. If any were left, nobody would notify the waiters behind them.
local function nudge(w, c, keeps)
  for _ = 1, call('ZCARD', w) do
    local id = call('ZRANGE', w, 0, 0)[1]
    local one = waiter(c, id)
    if one then
      notes[#notes + 1] = {one[4], 'a' .. id}
      if keeps then call('HSET', c, NEXT, pack({id, now + TURN_MS})) end
      return
    end
    forget(w, c, id)
  end
end

-- Return whether the lock is reserved for a request other than `id`. A waiter that has let its reservation expire is
-- moved to the end of the queue.
local function is_kept(w, c, id)
  local found = call('HGET', c, NEXT)
  if not found then return false end
  local turn = unpack(found)
  local one = turn[1]
  if one ~= id and turn[2] > now and turn[2] <= now + TURN_MS then return true end  -- later: the clock was set back
  call('HDEL', c, NEXT)
  if one ~= id and call('ZSCORE', w, one) then append(w, one) end
  return false
end

-- Return the reply for a request that did not get the lock: 'W', the ms until it should retry, and its queue position.
local function waiting(held, w, id)
  local place = call('ZRANK', w, id) or 0
  return string.format('W %d %d', held and math.max(1, math.ceil(held[6] - now)) or 2 * TURN_MS, place)
end
"""

_CLAIM = r"""
local h, w, c = KEYS[3], KEYS[4], KEYS[5]
local id, attempt, waits, ttl = ARGV[1], tonumber(ARGV[2]), ARGV[3], tonumber(ARGV[4])
local channel, owner, payload, shard = ARGV[5], ARGV[6], ARGV[7], ARGV[8]
local held = holder(h)
local ours = held and held[1] == id
"""


def node_script(*parts: str) -> Script:
    """Return a script that runs only on a node with a vote."""
    return Script(LAYOUT_LINE, NODE, *parts)


def _lock_script(body: str) -> Script:
    return node_script(_COMMON, body)


def _claim_script(body: str) -> Script:
    return node_script(_COMMON, _CLAIM, body)


# `protocol.ClaimRequests` describes the replies.

# The arguments of TAKE and UNDO are the claim's id, the number of the attempt, '1' to wait, the TTL in ms, the inbox's
# channel, the owner, the payload, and the name of the lock's token counter.
TAKE = _claim_script(r"""
if call('EXISTS', KEYS[6]) == 1 then return 'B' end
if ours then  -- keep the latest attempt, so that a delayed earlier one cannot undo the grant
  held[2], held[6] = math.max(held[2], attempt), now + ttl
  store(h, held)
  return string.format('H %.0f %d', held[3], (held[10] == 1 or call('ZCARD', w) > 0) and 1 or 0)
end
if held or is_kept(w, c, id) then
  if held then want(h, held) end
  if waits == '1' then await(w, c, id, ttl, channel, owner, payload) end
  return publish(waiting(held, w, id))
end
local number = number_of(shard) + 1
raise(shard, number)
local waited = now - (waiter(c, id) or {0, now})[2]
forget(w, c, id)
local wanted = call('ZCARD', w) > 0 and 1 or 0
store(h, {id, attempt, number, ttl, now, now + ttl, channel, owner, payload, wanted, waited})
return string.format('G %.0f %d', number, wanted)
""")

# The arguments are those of TAKE, and the token that the client has settled on. A node that has given a higher number
# refuses: its TAKE may have come late, after others had held the lock.
MARK = _claim_script(r"""
if not ours or held[2] ~= attempt or held[3] > tonumber(ARGV[9]) then return 0 end
held[3] = tonumber(ARGV[9])
raise(shard, math.max(number_of(shard), held[3]))
store(h, held)
return 1
""")

UNDO = _claim_script(r"""
if not ours or held[2] ~= attempt or (held[12] or 0) > now then return 0 end
call('DEL', h)
nudge(w, c, false)
local since = held[5] - (held[11] or 0)  -- a grant that is taken back does not end the wait
if waits == '1' and call('EXISTS', KEYS[6]) == 0 then await(w, c, id, ttl, channel, owner, payload, since) end
return publish(1)
""")

# The arguments are the claim's id, whether to leave a tombstone, and for how many ms.
LEAVE = _lock_script(r"""
local h, w, c, id, bury = KEYS[3], KEYS[4], KEYS[5], ARGV[1], ARGV[2]
local left = call('GET', KEYS[6])
if left then return tonumber(left) end
local held = holder(h)
local ours = held and held[1] == id
local there = (ours or call('HEXISTS', c, id) == 1) and 1 or 0
forget(w, c, id)
if ours then
  call('DEL', h)
  nudge(w, c, true)
end
if bury == '1' or there == 0 then call('SET', KEYS[6], there, 'PX', ARGV[3]) end
return publish(there)
""")

# Each claim has three arguments: its id, its TTL and its inbox's channel.
RENEW = _lock_script(r"""
local replies = {}
for i = 1, (#ARGV - 2) / 3 do
  local id, ttl, channel = ARGV[3 * i - 2], tonumber(ARGV[3 * i - 1]), ARGV[3 * i]
  local h, w, c = KEYS[3 * i], KEYS[3 * i + 1], KEYS[3 * i + 2]
  call('HDEL', c, '')  -- a server without free memory refuses a script's first write, unless it needs none
  local held = holder(h)
  if held and held[1] == id then
    held[4], held[6], held[7] = ttl, now + ttl, channel
    store_renewed(h, held)
    replies[i] = string.format('H %.0f %d', held[3], (held[10] == 1 or call('ZCARD', w) > 0) and 1 or 0)
  else
    local one = waiter(c, id)
    if one then
      await(w, c, id, ttl, channel, one[5], one[6])
      replies[i] = waiting(held, w, id)
    else
      replies[i] = held and '- 0 0' or '- 1 0'
    end
  end
end
return table.concat(replies, ' ')
""")

# This restores a claim on a node that has lost it, unless the node has issued a higher token. The arguments are those
# of TAKE, the token, and '1' to also refuse a token below `floor`.
REGRANT = _claim_script(r"""
if call('EXISTS', KEYS[6]) == 1 then return 0 end
local token, strict = tonumber(ARGV[9]), ARGV[10]
local last = tonumber(call('HGET', KEYS[2], shard)) or 0
if strict == '1' then last = math.max(last, floor) end
if held and (not ours or held[3] > token) or not held and last > token then return 0 end
if ours then
  held[3] = token
else
  held = {id, attempt, token, ttl, now, now + ttl, channel, owner, payload, 0}
  forget(w, c, id)
end
raise(shard, math.max(last, token))
store_renewed(h, held)
return 1
""")

LOOK = _lock_script(r"""
local held = holder(KEYS[3])
local reply = {}
if held then
  reply[1] = {held[1], string.format('%.0f', held[3]), 1, held[8], held[9],
    string.format('%.3f', now - held[5] + (held[11] or 0)), string.format('%.3f', held[6] - now), held[11] or 0}
end
for _, id in ipairs(call('ZRANGE', KEYS[4], 0, -1)) do
  local one = waiter(KEYS[5], id)
  if one and not (held and held[1] == id) then
    reply[#reply + 1] = {id, '0', 0, one[5], one[6],
      string.format('%.3f', now - one[2]), string.format('%.3f', one[3] - now), 0}
  end
end
return reply
""")

# The argument is a TTL in ms, which is kept if it is the longest.
ANNOUNCE = node_script(r"""
local longest = tonumber(call('HGET', KEYS[1], 'longest')) or 0
if tonumber(ARGV[1]) > longest then call('HSET', KEYS[1], 'longest', ARGV[1]) end
return 1
""")

STATE = Script(
    LAYOUT_LINE,
    r"""
local call = redis.call
local time = call('TIME')
local now = time[1] * 1000 + time[2] / 1000
local layout, run, floor, longest, since, noticed =
  unpack(call('HMGET', KEYS[1], 'v', 'run', 'floor', 'longest', 'since', 'noticed'))
if layout and layout ~= LAYOUT then return 'L ' .. layout end
if run and run ~= ARGV[2] and ARGV[1] == '1' then  -- it restarted without losing data
  call('HSET', KEYS[1], 'run', ARGV[2])
  run = ARGV[2]
end
local highest = tonumber(floor) or 0
for _, number in ipairs(call('HVALS', KEYS[2])) do highest = math.max(highest, tonumber(number)) end
local counts = run == ARGV[2]
if not counts and (noticed ~= ARGV[2] or tonumber(since) > now + 1) then  -- it begins anew if the clock was set back
  since = string.format('%.3f', now)
  call('HSET', KEYS[1], 'since', since, 'noticed', ARGV[2])
end
return {counts and 1 or 0, string.format('%.0f', highest), longest or '0', since or '',
  string.format('%.3f', counts and 0 or now - tonumber(since))}
""",
)

# This readmits a node. The arguments are when the loss was noticed, the highest token so far, the longest TTL in ms,
# and '1' if there certainly was no cell to lose.
ADMIT = Script(
    LAYOUT_LINE,
    r"""
local call = redis.call
local run, floor, longest, since, noticed =
  unpack(call('HMGET', KEYS[1], 'run', 'floor', 'longest', 'since', 'noticed'))
local process = ARGV[#ARGV]
if run == process then return 1 end
if noticed ~= process or since ~= ARGV[1] then return 0 end
floor = math.max(tonumber(floor) or 0, tonumber(ARGV[2]))
longest = math.max(tonumber(longest) or 0, tonumber(ARGV[3]))
call('HSET', KEYS[1], 'v', LAYOUT, 'run', process, 'floor', string.format('%.0f', floor), 'longest', tostring(longest),
  'whole', ARGV[4])
call('HDEL', KEYS[1], 'since', 'noticed')
return 1
""",
)

# This also runs on a node that sits out. KEYS[3] is the sorted set of run ids. The arguments are the client's time,
# which is only returned, the namespace, '1' to end the pause, and two ages in seconds, or empty: that of a loss to
# post, and that up to which a posted loss is the same. `losses.Stamped` describes the reply.
STAMP = Script(r"""
local call = redis.call
local time = call('TIME')
local now = time[1] + time[2] / 1000000
local run, ended = ARGV[#ARGV], 'ended:' .. ARGV[2]
call('HDEL', KEYS[1], '')  -- after a write that needs no memory, even a full server allows the others
local number = string.format('%.0f', (tonumber(call('ZRANGE', KEYS[3], -1, -1, 'WITHSCORES')[2]) or 0) + 1)
if call('ZADD', KEYS[3], number, run) == 1 then call('ZREMRANGEBYRANK', KEYS[3], 0, -101) end

local function note(field, at)
  local text = string.format('%.6f', at)
  call('HSET', KEYS[1], field, text)
  return text
end

local function age(at)
  return at and string.format('%.6f', math.max(0, now - at)) or 'inf'
end

local loss, ended_at = unpack(call('HMGET', KEYS[1], 'loss', ended))
-- A time in the future is from before the clock was set back. Such a loss begins anew, and such an end is dropped.
if loss and loss - now > 0.001 then loss = note('loss', now) end
if ended_at and ended_at - now > 0.001 then
  call('HDEL', KEYS[1], ended)
  ended_at = false
end
if ARGV[4] ~= '' and (not loss or now - loss > tonumber(ARGV[5])) then loss = note('loss', now - ARGV[4]) end
if ARGV[3] == '1' then ended_at = note(ended, now) end
return table.concat({'S', run, number, ARGV[1], loss or '-', age(loss), age(ended_at)}, ' ')
""")

SCAN = node_script("return call('SCAN', ARGV[1], 'MATCH', ARGV[2], 'COUNT', 1000)")
