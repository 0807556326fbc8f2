-- Replies with the two values of `FindsVacancies.vacancy`, the time in ms.

--#include turnstile/_loading.lua

local capacity = tonumber(TurnstileVacancy.CAPACITY)
local ahead = tonumber(TurnstileVacancy.UNQUEUED)
local outbox = {}
local queue, _, other_layout = load_queue(QueueKey.NO_OFFSET, read_time(), outbox)
publish(outbox)
if other_layout then return LockReply.OTHER_LAYOUT .. other_layout end
if not queue then return {ahead, '0'} end
-- Expired claims beyond a batch are still stored.
if queue.waiter_count > 0 then
  ahead = ahead + queue.waiter_count - #redis.call('ZRANGEBYSCORE', queue.waiter_ends, '-inf', queue.now)
end
local rank = queue.holder_count - capacity + ahead % capacity
return {ahead, rank < 0 and '0' or string.format('%.3f', holder_end(queue, rank) - queue.now)}
