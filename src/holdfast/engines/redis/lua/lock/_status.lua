-- The status of a claim, which `LockReply` describes. It needs _queue.lua.

local call = redis.call

local function waiting_status(token, ask_in_ms)
  return LockReply.WAITING .. token .. LockReply.ASK_IN_MS .. string.format('%d', math.max(0, math.ceil(ask_in_ms)))
end

-- Return the status of a claim that is in an opened lock, and remove the expired waiters directly ahead of it.
-- No script runs when a lease ends. So each waiter asks again when the claim ahead of it may have expired.
local function settle_status(lock, id, record, now)
  local token = record:sub(LockRecord.TOKEN, LockRecord.TOKEN_END)
  if lock.holder == id then
    return LockReply.ADMITTED .. token .. (lock.is_wanted and LockReply.WANTED or LockReply.NOT_WANTED)
  end
  local holder_ms = remaining_ms(now, lock.holder_renewed_at, lock.holder_ttl_ms)
  local _, own_ttl_ms = lease_of(record)
  local may_expire_soon = holder_ms < own_ttl_ms / Absence.LEAST_RENEWALS
  while lock.first_waiter ~= id do
    local ahead = call('HGET', lock.key, LockField.AHEAD .. id)
    local ahead_record = call('HGET', lock.key, LockField.RECORD .. ahead)
    local renewed_at, ttl_ms = lease_of(ahead_record)
    -- If the clock was set back, the lease counts from now.
    if renewed_at > now then renewed_at = now end
    local ahead_ms = remaining_ms(now, renewed_at, ttl_ms)
    if may_expire_soon and is_absent(ahead, channel_of(ahead_record)) then
      ahead_ms = math.min(ahead_ms, math.max(holder_ms, Absence.LEAST_CHECK_MS))
    end
    if ahead_ms > 0 then return waiting_status(token, ahead_ms) end
    remove_waiter(lock, ahead, id)
  end
  return waiting_status(token, holder_ms)
end
