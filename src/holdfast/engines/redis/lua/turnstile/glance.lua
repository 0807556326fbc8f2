-- Replies with the members of a group: the ids of all in JSON, followed by the claims that the client does not know yet.

--#include turnstile/_loading.lua
--#include turnstile/_views.lua

local outbox = {}
local queue, _, other_layout = load_queue(QueueKey.NO_OFFSET, read_time(), outbox)
publish(outbox)
if other_layout then return LockReply.OTHER_LAYOUT .. other_layout end
if not queue then return {'[]'} end
local is_known = cjson.decode(TurnstileGlance.KNOWN)
-- Expired claims beyond a batch are still stored.
local ids = redis.call('ZRANGEBYSCORE', queue.holders, string.format('(%.3f', queue.now), '+inf')
local reply = {cjson.encode(ids)}
local is_holder = true
for _, id in ipairs(ids) do
  if not is_known[id] then
    local remaining_ms = redis.call('ZSCORE', queue.holders, id) - queue.now
    reply[#reply + 1] = view_of(unpack_claim(id, read_record(queue, id)), is_holder, queue.now, remaining_ms)
  end
end
return reply
