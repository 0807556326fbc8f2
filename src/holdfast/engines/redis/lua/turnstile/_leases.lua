-- What entering and renewing share. `LockReply` describes a status.

local call = redis.call

-- Let a claim's lease begin now. The caller has to store the summary and to prolong the keys.
local function begin_lease(queue, claim, is_holder)
  local ends_at = queue.now + claim.ttl
  call('ZADD', is_holder and queue.holders or queue.waiter_ends, ends_at, claim.id)
  if ends_at > queue.last_end then queue.last_end = ends_at end
  if claim.ttl > queue.longest_ttl then queue.longest_ttl = claim.ttl end
end

local function holder_status(queue, claim)
  local is_wanted = queue.waiter_count > 0 or claim.token <= queue.wanted_up_to
  local ending = is_wanted and LockReply.WANTED or LockReply.NOT_WANTED
  return LockReply.ADMITTED .. string.format('%.0f', claim.token) .. ending
end

local function waiting_status(claim, check_in_ms)
  return string.format('%s%.0f%s%d', LockReply.WAITING, claim.token, LockReply.ASK_IN_MS, check_in_ms)
end

-- Nobody is signalled when a lease ends, so each waiter is told when to ask again. A waiter with `rank` waiters ahead
-- of it asks when the nearest of them expires, or when `rank` + 1 holders have expired.
local function waiter_status(queue, claim, rank, is_renewal)
  local check_at = rank < queue.holder_count and holder_end(queue, rank) or math.huge
  if rank > 0 then
    local id_ahead = unpack(call('ZRANGE', queue.waiters, rank - 1, rank - 1))
    check_at = math.min(check_at, call('ZSCORE', queue.waiter_ends, id_ahead))
    local first_end = is_renewal and holder_end(queue, '0') or math.huge
    local may_expire_soon = first_end < queue.now + claim.ttl / Absence.LEAST_RENEWALS
    if may_expire_soon and is_absent(id_ahead, unpack_claim(id_ahead, read_record(queue, id_ahead)).channel) then
      check_at = math.min(check_at, math.max(first_end, queue.now + Absence.LEAST_CHECK_MS))
    end
  elseif queue.load < queue.capacity and consider_first_waiter(queue) then
    -- A full batch has left this waiter out, and its next renewal admits it.
    check_at = queue.now
  end
  local check_in_ms = check_at == math.huge and TurnstileReply.NEVER or math.max(0, math.ceil(check_at - queue.now))
  return waiting_status(claim, check_in_ms)
end
