-- Sends the replicas something that changes no data, so that the next WAIT has something new to wait for.
-- Replies how often a replica has attached, or 0 if INFO is not asked or is refused.

--#include marker/_common.lua
--#include marker/_info.lua

-- A message costs no write to the disk, and works where writes are refused. But a cluster does not replicate messages,
-- and the user may lack the right to publish.
local is_published = EchoArgument.IS_CLUSTER ~= EchoArgument.YES
  and type(redis.pcall('PUBLISH', EchoArgument.CHANNEL, '')) == 'number'
if not is_published then
  -- The second deletion also removes the hash if there was none, so this never makes a marker.
  local marker = MarkerKey.HASH
  allow_writes(marker)
  redis.call('HSET', marker, MarkerField.ABSENT, '')
  redis.call('HDEL', marker, MarkerField.ABSENT)
end

if EchoArgument.ASKS_INFO ~= EchoArgument.YES then return 0 end
return count_attachments(info_section('stats'))
