-- Grants the lock to a claim on this node, or lets the claim wait. _claim.lua lists the arguments.

--#include _with_vote.lua
--#include lock/_common.lua
--#include lock/_claim.lua
if call('EXISTS', KEYS[6]) == 1 then return 'B' end
if ours then  -- keep the latest attempt, so that a delayed earlier one cannot undo the grant
  held[2], held[6] = math.max(held[2], attempt), now + ttl
  store(h, held)
  return string.format('H %.0f %d', held[3], (held[10] == 1 or call('ZCARD', w) > 0) and 1 or 0)
end
if held or is_kept(w, c, id) then
  if held then want(h, held) end
  if waits ~= '1' then return publish(waiting(held, w, id)) end
  await(w, c, id, ttl, channel, owner, payload)
  return publish(waiting(held, w, id) .. ' ' .. (call('ZSCORE', w, id) or 0))
end
local number = number_of(shard) + 1
raise(shard, number)
local waited = now - (waiter(c, id) or {0, now})[2]
forget(w, c, id)
local wanted = call('ZCARD', w) > 0 and 1 or 0
store(h, {id, attempt, number, ttl, now, now + ttl, channel, owner, payload, wanted, waited})
return string.format('G %.0f %d', number, wanted)
