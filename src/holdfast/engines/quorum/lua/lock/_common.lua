-- The holder and the waiters of a lock on one node.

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

-- Put a waiter at the end of the queue. Nodes that have the same queue give it the same score.
local function append(w, id)
  local last = tonumber(call('ZRANGE', w, -1, -1, 'WITHSCORES')[2]) or 0
  call('ZADD', w, string.format('%.0f', math.floor(last) + 1), id)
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
