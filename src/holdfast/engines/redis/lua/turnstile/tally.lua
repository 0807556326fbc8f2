-- Replies for each turnstile with the fields of `Tally`, in its order.

--#include turnstile/_loading.lua

local outbox = {}
local now = read_time()
local reply = {}
for number = 1, #KEYS / QueueKey.COUNT do
  local key_offset = (number - 1) * QueueKey.COUNT
  local queue, _, other_layout = load_queue(key_offset, now, outbox)
  if other_layout then
    reply = LockReply.OTHER_LAYOUT .. other_layout
    break
  end
  queue = queue or new_queue(key_offset, now, outbox)
  reply[number] = {queue.holder_count + queue.waiter_count, string.format('%.0f', queue.admitted_up_to)}
end
publish(outbox)
return reply
