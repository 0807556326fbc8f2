-- Does what fenced_command.lua does, in a pipeline. There no code of holdfast sees the reply, so only an error of the
-- server can tell the caller of a stale token.

local token = FencedCall.TOKEN
if tonumber(redis.call('GET', FencedCall.FENCE_KEY) or 0) > tonumber(token) then
  return redis.error_reply('STALETOKEN token ' .. token .. ' is too old: another client has held the lock since')
end
redis.call('SET', FencedCall.FENCE_KEY, token)
return redis.call(FencedCall.COMMAND, FencedCall.KEY, unpack(ARGV, FencedCall.FIRST_ARGUMENT))
