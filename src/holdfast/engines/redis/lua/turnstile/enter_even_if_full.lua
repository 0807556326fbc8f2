-- Does what enter.lua does, for the record of a key, after a write that needs no memory. Even a full server then allows
-- the others. A record without a channel is detached already, so no renewal follows, and it is compacted here.

redis.call('HDEL', KEYS[QueueKey.HASH], QueueField.ABSENT)

local function enter_record()
  --#include turnstile/enter.lua
end

local reply = enter_record()
if TurnstileEnter.CHANNEL ~= LockValue.NO_CHANNEL then return reply end

--#include turnstile/_loading.lua
--#include turnstile/_compacting.lua

local outbox = {}
local now = read_time()
local queue, record = load_queue(QueueKey.NO_OFFSET, now, outbox, TurnstileEnter.ID)
if record then compact_mark(queue, unpack_claim(TurnstileEnter.ID, record)) end
publish(outbox)
return reply
