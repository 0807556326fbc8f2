-- The fast path of leave.lua: the holder passes the lock to the first waiter. It needs _clock.lua.
--
-- While both leases run, this does what `pass_on` does, but keeps LAST_ARRIVAL if that is still true. It checks neither
-- lease, which is safe:
--   * While HOLDER names this claim, nobody else was admitted, even if its lease has ended.
--   * The waiter keeps its own lease. If that has ended, its client does not rely on it, and the next `expire_holder`
--     passes the lock on.

--#include _absence.lua

-- Pass the lock on and return the reply, or change nothing and return nil.
local function fast_leave(key, id)
  local call = redis.call
  local layout, holder, successor = unpack(call('HMGET', key,
    LockField.LAYOUT, LockField.HOLDER, LockField.FIRST_WAITER))
  if layout ~= LockValue.LAYOUT or holder ~= id or successor == LockValue.NOBODY then return nil end

  local record_field = LockField.RECORD .. successor
  local record, behind = unpack(call('HMGET', key, record_field, LockField.BEHIND .. successor))
  local renewed_at = record:sub(LockRecord.RENEWED_AT, LockRecord.RENEWED_AT_END)
  local ttl_ms, channel = cmsgpack.unpack(record:sub(LockRecord.TERMS))
  if is_absent(successor, channel) then return nil end
  local admitted_at = cmsgpack.pack(read_clock())
  if behind then
    call('HDEL', key, LockField.RECORD .. id, LockField.BEHIND .. successor, LockField.AHEAD .. behind)
    call('HSET', key,
      LockField.HOLDER, successor,
      LockField.HOLDER_RENEWED_AT, renewed_at,
      LockField.HOLDER_TTL, ttl_ms,
      LockField.FIRST_WAITER, behind,
      record_field, record .. admitted_at)
    redis.pcall('PUBLISH', channel, LockSignal.ADMITTED_AND_WANTED .. successor)
  else
    call('HDEL', key, LockField.RECORD .. id)
    call('HSET', key,
      LockField.HOLDER, successor,
      LockField.HOLDER_RENEWED_AT, renewed_at,
      LockField.HOLDER_TTL, ttl_ms,
      LockField.WANTED, LockValue.NO,
      LockField.FIRST_WAITER, LockValue.NOBODY,
      LockField.LAST_WAITER, LockValue.NOBODY,
      LockField.LAST_ARRIVAL, LockValue.UNKNOWN,
      record_field, record .. admitted_at)
    redis.pcall('PUBLISH', channel, LockSignal.ADMITTED .. successor)
  end
  return LockReply.REMOVED
end
