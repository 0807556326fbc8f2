-- Replies with a turnstile's capacity, followed by its claims in any order.

--#include turnstile/_loading.lua
--#include turnstile/_views.lua

local call = redis.call

local outbox = {}
local now = read_time()
local queue, _, other_layout = load_queue(QueueKey.NO_OFFSET, now, outbox)
if other_layout == QueueLayout.COMPACT_MARK then
  --#include turnstile/_compact_marks.lua
  local mark, remaining_ms = read_compact_mark(KEYS[QueueKey.HASH])
  local is_holder = true
  return {RepliedCapacity.COMPACT_MARK, view_of(mark, is_holder, now, remaining_ms)}
end
if other_layout then return LockReply.OTHER_LAYOUT .. other_layout end
if not queue then
  publish(outbox)
  return {RepliedCapacity.EMPTY}
end

-- Return the ends of the leases in the sorted set `key`, by id.
local function read_ends(key)
  local ends = {}
  local ids_and_ends = call('ZRANGE', key, '0', '-1', 'WITHSCORES')
  for index = 1, #ids_and_ends, 2 do ends[ids_and_ends[index]] = tonumber(ids_and_ends[index + 1]) end
  return ends
end

local holder_ends = read_ends(queue.holders)
local waiter_ends = read_ends(queue.waiter_ends)
local fields_and_values = call('HGETALL', queue.hash)
-- The capacity is that of the newest claim which states one.
local CAPACITY_POSITION = 1
local reply = {queue.capacity}
local newest_token = 0
for index = 1, #fields_and_values, 2 do
  -- The fields that are no records have one letter, and so yield no id.
  local id = string.sub(fields_and_values[index], #QueueField.RECORD_PREFIX + 1)
  local ends_at = holder_ends[id] or waiter_ends[id]
  -- Expired claims beyond a batch are still stored.
  if ends_at and ends_at > queue.now then
    local claim = unpack_claim(id, fields_and_values[index + 1])
    local is_holder = holder_ends[id] ~= nil
    reply[#reply + 1] = view_of(claim, is_holder, queue.now, ends_at - queue.now)
    if claim.capacity and claim.token > newest_token then
      newest_token = claim.token
      reply[CAPACITY_POSITION] = claim.capacity
    end
  end
end
publish(outbox)
return reply
