-- Does what enter.lua does, after a write that needs no memory. Even a full server then allows the others.

redis.call('HDEL', KEYS[QueueKey.HASH], QueueField.ABSENT)
--#include turnstile/enter.lua
