-- Stores a record that has been accepted, and arranges for its end.

--#include _clock.lua
--#include _freeing.lua
local GRACE_MS = NodeLimit.GRACE_MS
local SMALL_BYTES = NodeLimit.SMALL_BYTES

-- A server that evicts keys leaves their entries in the list. Shorten a list that has more entries than there are keys.
local function trim_list(list)
  local entry_count = redis.pcall('ZCARD', list)
  local key_count = redis.pcall('DBSIZE')
  if type(entry_count) == 'number' and type(key_count) == 'number' and entry_count > key_count then
    redis.call('ZREMRANGEBYRANK', list, '0', math.min(entry_count - key_count, NodeLimit.MOST_TRIMMED) - 1)
  end
end

-- Store a record. Only in a cache can its key expire. `sent_ms` is the sender's time as text, or nil or '0' if unknown.
local function write_record(prefix, key, record, is_cache, sent_ms)
  local call, min, max = redis.call, math.min, math.max
  local _, flags, token, counter_us, writer, expires_ms = struct.unpack(RecordLayout.FIXED, record)
  -- A cache on one server has tokens, which only a purge may forget.
  is_cache = is_cache and token == 0
  local has_value = bit.band(flags, RecordLayout.DELETED) == 0
  if has_value and expires_ms == RecordLayout.NEVER then
    call('SET', key, record)
    return
  end

  -- These are `Record.cached_until_ms` and `Record.freed_at_ms`, which allow for a node whose clock is ahead.
  local now_ms = read_clock_ms()
  sent_ms = tonumber(sent_ms) or 0
  local keep_ms = max(NodeLimit.FREED_AFTER_MS, expires_ms - (sent_ms > 0 and sent_ms or now_ms) + GRACE_MS)
  local ahead_ms = now_ms - max(sent_ms, math.floor(counter_us / 1000))
  local freed_at_ms = expires_ms + max(0, min(GRACE_MS, ahead_ms)) + NodeLimit.FREED_AFTER_MS

  if not has_value then
    -- After a DEL, a server that is out of memory accepts the SET as well.
    call('DEL', key)
    redis.pcall('ZREM', prefix .. NodeKey.EXPIRING, string.sub(key, #prefix + 1))
  elseif is_cache then
    -- An expired value needs a tombstone only while the record that it replaces could live on another node.
    local former_ms = call('PTTL', key)
    if former_ms ~= NodeLimit.ENDLESS_TTL then
      keep_ms = min(keep_ms, max(former_ms, freed_at_ms - now_ms, NodeLimit.FREED_AFTER_MS))
    end
  end

  local key_outlasts_value = not is_cache or now_ms + keep_ms > freed_at_ms + NodeLimit.FREED_AFTER_MS
  local is_listed = has_value and #record > SMALL_BYTES and key_outlasts_value
  if is_listed then free_listed(prefix, now_ms, NodeLimit.FREED_BY_WRITE) end
  if is_cache then
    call('SET', key, record, 'PX', string.format('%.0f', keep_ms))
  else
    call('SET', key, record)
  end
  if is_listed then
    local list = prefix .. NodeKey.EXPIRING
    redis.pcall('ZADD', list, string.format('%.0f', freed_at_ms), string.sub(key, #prefix + 1))
    if writer % NodeLimit.TRIM_ONE_IN == 0 then trim_list(list) end
  end
end
