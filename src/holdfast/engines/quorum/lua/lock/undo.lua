-- Takes back the grant of an attempt that has found no majority, and replies 1 if there was one.
-- The arguments are those of TAKE, and the score that the claim should have among the waiters, or ''.

--#include _with_vote.lua
--#include lock/_common.lua
--#include lock/_claim.lua
local score = ARGV[9]
local undoes = ours and held[2] == attempt and (held[12] or 0) <= now
if undoes then
  call('DEL', h)
  nudge(w, c, false)
  local since = held[5] - (held[11] or 0)  -- a grant that is taken back does not end the wait
  if waits == '1' and call('EXISTS', KEYS[6]) == 0 then await(w, c, id, ttl, channel, owner, payload, since) end
end
if score ~= '' then call('ZADD', w, 'XX', score, id) end
return publish(undoes and 1 or 0)
