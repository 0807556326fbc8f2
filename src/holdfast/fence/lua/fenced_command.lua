-- Runs a command, unless a higher token has been used. Replies whether the command ran, and then with its reply.

if tonumber(redis.call('GET', FencedCall.FENCE_KEY) or 0) > tonumber(FencedCall.TOKEN) then
  return {FencedOutcome.STALE}
end
redis.call('SET', FencedCall.FENCE_KEY, FencedCall.TOKEN)
return {FencedOutcome.RAN, redis.call(FencedCall.COMMAND, FencedCall.KEY, unpack(ARGV, FencedCall.FIRST_ARGUMENT))}
