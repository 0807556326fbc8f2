-- Reads the compact form of a mark, which compact_marks.py describes and _compacting.lua writes.

local call = redis.call

-- Return the claim of a compact mark, and the ms that are left of its lease.
local function read_compact_mark(hash)
  local id, token, ttl, entered_at, owner, payload = cmsgpack.unpack(call('HGET', hash, QueueField.COMPACT_MARK))
  local mark = {id = id, token = token, weight = 1, ttl = ttl, entered_at = entered_at, channel = '', owner = owner,
    payload = payload}
  -- More than the TTL is left only if the server's clock was set back.
  return mark, math.min(call('PTTL', hash), ttl)
end

-- Store a compact mark in the general layout. `queue` is a new queue with the mark's keys.
local function expand_mark(queue)
  local mark, remaining_ms = read_compact_mark(queue.hash)
  queue.capacity = 1
  queue.load = 1
  queue.holder_count = 1
  queue.last_end = queue.now + remaining_ms
  queue.longest_ttl = mark.ttl
  queue.admitted_up_to = mark.token
  call('DEL', queue.hash, queue.holders)
  call('ZADD', queue.holders, queue.last_end, mark.id)
  store_new_claim(queue, mark)
  prolong_keys(queue)
end
