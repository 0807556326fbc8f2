-- Replies with the number of a turnstile's holders and the last token admitted. Each change of the holders alters one.

--#include turnstile/_loading.lua

local outbox = {}
local queue = load_queue(QueueKey.NO_OFFSET, read_time(), outbox)
publish(outbox)
return queue and {queue.holder_count, string.format('%.0f', queue.admitted_up_to)} or {}
