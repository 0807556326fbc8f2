-- Notes that an operator has ended the recovery delay.

--#include marker/_common.lua

local marker = MarkerKey.HASH
local now = read_clock_ms()
allow_writes(marker)
redis.call('HSET', marker, MarkerField.LIFTED, now)
-- compare.lua decides whether a marker expires, but has not met this one.
if redis.call('HEXISTS', marker, MarkerField.BORN) == 0 then redis.call('EXPIRE', marker, MarkerDuration.KEPT_S) end
return 1
