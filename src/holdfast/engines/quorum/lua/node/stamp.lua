-- Counts a stamp for this process of the server, and posts or reads the last loss of a majority.
-- This also runs on a node that sits out. `losses.Stamped` describes the reply.

-- Return the new count of stamps.
local function count_stamp(run_id)
  local _, highest = unpack(redis.call('ZRANGE', QuorumKey.RUNS, -1, -1, 'WITHSCORES'))
  local count = string.format('%.0f', (tonumber(highest) or 0) + 1)
  local is_new_process = redis.call('ZADD', QuorumKey.RUNS, count, run_id) == 1
  if is_new_process then redis.call('ZREMRANGEBYRANK', QuorumKey.RUNS, 0, -QuorumConstant.KEPT_RUNS - 1) end
  return count
end

-- Return the time as it is stored.
local function store_time(field, at_s)
  local text = string.format('%.6f', at_s)
  redis.call('HSET', QuorumKey.NODE, field, text)
  return text
end

local function format_age(at_s, now_s)
  return at_s and string.format('%.6f', math.max(0, now_s - at_s)) or 'inf'
end

local seconds, microseconds = unpack(redis.call('TIME'))
local now_s = seconds + microseconds / QuorumConstant.US_PER_S
local run_id = ARGV[#ARGV - QuorumSuffix.RUN_ID]
-- After a write that needs no memory, even a full server allows the others.
redis.call('HDEL', QuorumKey.NODE, QuorumConstant.NO_FIELD)
local count = count_stamp(run_id)

local ended_field = QuorumField.ENDED_AT_S_PREFIX .. QuorumStamp.NAMESPACE
local loss_at_s, ended_at_s = unpack(redis.call('HMGET', QuorumKey.NODE, QuorumField.LOSS_AT_S, ended_field))
-- A time in the future is from before the clock was set back. Such a loss begins anew, and such an end is dropped.
local rounding_s = QuorumConstant.ROUNDING_MS / QuorumConstant.MS_PER_S
if loss_at_s and loss_at_s - now_s > rounding_s then loss_at_s = store_time(QuorumField.LOSS_AT_S, now_s) end
if ended_at_s and ended_at_s - now_s > rounding_s then
  redis.call('HDEL', QuorumKey.NODE, ended_field)
  ended_at_s = nil
end

if QuorumStamp.LOSS_AGE_S ~= '' then
  local is_new_loss = not loss_at_s or now_s - loss_at_s > tonumber(QuorumStamp.SAME_LOSS_AGE_S)
  if is_new_loss then loss_at_s = store_time(QuorumField.LOSS_AT_S, now_s - QuorumStamp.LOSS_AGE_S) end
end
if QuorumStamp.ENDS_DELAY == QuorumFlag.YES then ended_at_s = store_time(ended_field, now_s) end

return QuorumReply.STAMPED_PREFIX .. table.concat({
  run_id,
  count,
  QuorumStamp.SENT_AT,
  loss_at_s or QuorumReply.NO_LOSS,
  format_age(loss_at_s, now_s),
  format_age(ended_at_s, now_s),
}, ' ')
