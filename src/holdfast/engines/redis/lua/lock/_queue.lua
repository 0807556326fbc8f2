-- Changes the holder and the waiters in the long form. Each function updates both the hash and `lock`, which is the
-- table that `read_lock` returns.

--#include _absence.lua
--#include lock/_records.lua
local call = redis.call

-- Store a claim as the holder, with the ends of the queue. The caller has seen that nobody else holds (invariant 1).
local function set_holder(lock, id, record, renewed_at, ttl_ms)
  lock.holder = id
  lock.holder_renewed_at = renewed_at
  lock.holder_ttl_ms = ttl_ms
  lock.is_wanted = lock.first_waiter ~= LockValue.NOBODY
  call('HSET', lock.key,
    LockField.HOLDER, id,
    LockField.HOLDER_RENEWED_AT, renewed_at,
    LockField.HOLDER_TTL, ttl_ms,
    LockField.WANTED, lock.is_wanted and LockValue.YES or LockValue.NO,
    LockField.FIRST_WAITER, lock.first_waiter,
    LockField.LAST_WAITER, lock.last_waiter,
    LockField.LAST_ARRIVAL, LockValue.UNKNOWN,
    LockField.RECORD .. id, record)
end

-- Cut the lease of an absent waiter to the grace, and return its record.
local function cut_lease(key, id, record, now)
  if remaining_ms(now, lease_of(record)) <= Absence.GRACE_MS then return record end
  signal(LockSignal.ABSENT, id, record)
  record = renewed(record, cmsgpack.pack(Absence.GRACE_MS, Absence.CHANNEL), now)
  call('HSET', key, LockField.RECORD .. id, record)
  return record
end

-- Cut the leases of the absent waiters from `id` on, which follows an absent one. A live waiter has to learn when the
-- lease directly ahead of it ends.
local function cut_absent_waiters(key, id, now)
  local follows_absent = true
  for _ = 1, Absence.MOST_WAITERS do
    if not id then return end
    local record, behind = unpack(call('HMGET', key, LockField.RECORD .. id, LockField.BEHIND .. id))
    if is_absent(id, channel_of(record)) then
      cut_lease(key, id, record, now)
      follows_absent = true
    elseif follows_absent then
      signal(LockSignal.CHECK, id, record)
      follows_absent = false
    end
    id = behind
  end
end

-- Remove the holder, and admit the first waiter whose lease has not ended. Without such a waiter, the lock is free.
local function pass_on(lock, now)
  call('HDEL', lock.key, LockField.RECORD .. lock.holder)
  lock.holder = nil
  while lock.first_waiter ~= LockValue.NOBODY do
    local id = lock.first_waiter
    local record, behind = unpack(call('HMGET', lock.key, LockField.RECORD .. id, LockField.BEHIND .. id))
    if behind then
      lock.first_waiter = behind
      call('HDEL', lock.key, LockField.BEHIND .. id, LockField.AHEAD .. behind)
    else
      lock.first_waiter = LockValue.NOBODY
      lock.last_waiter = LockValue.NOBODY
    end
    -- The waiter keeps the lease that it has. If the clock was set back, that lease counts from now.
    local renewed_at, ttl_ms = lease_of(record)
    if renewed_at > now then renewed_at = now end
    if remaining_ms(now, renewed_at, ttl_ms) > 0 then
      if is_absent(id, channel_of(record)) then
        record = cut_lease(lock.key, id, record, now)
        renewed_at, ttl_ms = lease_of(record)
        cut_absent_waiters(lock.key, behind, now)
      end
      local admitted_at = cmsgpack.pack(now)
      set_holder(lock, id, record .. admitted_at, renewed_at, ttl_ms)
      signal(lock.is_wanted and LockSignal.ADMITTED_AND_WANTED or LockSignal.ADMITTED, id, record)
      return
    end
    call('HDEL', lock.key, LockField.RECORD .. id)
  end
  call('HDEL', lock.key, LockField.HOLDER, LockField.HOLDER_RENEWED_AT, LockField.HOLDER_TTL, LockField.WANTED,
    LockField.FIRST_WAITER, LockField.LAST_WAITER, LockField.LAST_ARRIVAL)
end

-- Remove a waiter. The waiter behind it now follows a claim that may expire sooner, so it is told to ask again, unless
-- it is `asking_id`, which gets this script's reply.
local function remove_waiter(lock, id, asking_id)
  local ahead, behind = unpack(call('HMGET', lock.key, LockField.AHEAD .. id, LockField.BEHIND .. id))
  call('HDEL', lock.key, LockField.RECORD .. id, LockField.AHEAD .. id, LockField.BEHIND .. id)
  if ahead and behind then
    call('HSET', lock.key, LockField.BEHIND .. ahead, behind, LockField.AHEAD .. behind, ahead)
  elseif ahead then
    call('HDEL', lock.key, LockField.BEHIND .. ahead)
  elseif behind then
    call('HDEL', lock.key, LockField.AHEAD .. behind)
  end
  if not ahead then
    lock.first_waiter = behind or LockValue.NOBODY
    call('HSET', lock.key, LockField.FIRST_WAITER, lock.first_waiter)
  end
  if not behind then
    lock.last_waiter = ahead or LockValue.NOBODY
    call('HSET', lock.key, LockField.LAST_WAITER, lock.last_waiter, LockField.LAST_ARRIVAL, LockValue.UNKNOWN)
  elseif behind ~= asking_id then
    signal(LockSignal.CHECK, behind, call('HGET', lock.key, LockField.RECORD .. behind))
  end
end
