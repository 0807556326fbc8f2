-- Sends the replicas something that changes no data, so that the next WAIT has something new to wait for. Replies 1.

--#include marker/_common.lua

-- A message costs no write to the disk, and works where writes are refused. But a cluster does not replicate messages,
-- and the user may lack the right to publish.
local is_published = EchoArgument.IS_CLUSTER ~= EchoArgument.YES
  and type(redis.pcall('PUBLISH', EchoArgument.CHANNEL, '')) == 'number'
if is_published then return 1 end

-- The second deletion also removes the hash if there was none, so this never makes a marker.
local marker = MarkerKey.HASH
allow_writes(marker)
redis.call('HSET', marker, MarkerField.ABSENT, '')
redis.call('HDEL', marker, MarkerField.ABSENT)
return 1
