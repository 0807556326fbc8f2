-- Reads the records of claims, which `LockRecord` describes.

-- Return when a claim's lease began or was renewed, and its TTL in ms.
local function lease_of(record)
  local ttl_ms = cmsgpack.unpack(record:sub(LockRecord.TERMS))
  return record:sub(LockRecord.RENEWED_AT, LockRecord.RENEWED_AT_END), ttl_ms
end

-- Return how many ms remain of a lease. At 0 it has ended.
local function remaining_ms(now, renewed_at, ttl_ms)
  return ttl_ms - (now - renewed_at) / LockTime.US_PER_MS
end

-- Return a record whose lease begins now, with the TTL and the channel of `new_terms`.
local function renewed(record, new_terms, now)
  local is_unchanged = record:sub(LockRecord.TERMS, LockRecord.TOKEN_END + #new_terms) == new_terms
  if is_unchanged then return now .. record:sub(LockRecord.TOKEN) end
  local token = record:sub(LockRecord.TOKEN, LockRecord.TOKEN_END)
  local _, _, owner, payload, admitted_at = cmsgpack.unpack(record:sub(LockRecord.TERMS))
  local other_terms = cmsgpack.pack(owner, payload) .. (admitted_at and cmsgpack.pack(admitted_at) or '')
  return now .. token .. new_terms .. other_terms
end

local function channel_of(record)
  local _, channel = cmsgpack.unpack(record:sub(LockRecord.TERMS))
  return channel
end

-- Send a signal to a claim's client. A server that forbids this must not stop the script halfway, hence `pcall`.
local function signal(kind, id, record)
  local channel = channel_of(record)
  if channel ~= LockValue.NO_CHANNEL then redis.pcall('PUBLISH', channel, kind .. id) end
end
