-- Removes a claim, and replies 1 if it was there.
-- The arguments are the claim's id, whether to leave a tombstone, and for how many ms.

--#include _with_vote.lua
--#include lock/_common.lua
local h, w, c, id, bury = KEYS[3], KEYS[4], KEYS[5], ARGV[1], ARGV[2]
local left = call('GET', KEYS[6])
if left then return tonumber(left) end
local held = holder(h)
local ours = held and held[1] == id
local there = (ours or call('HEXISTS', c, id) == 1) and 1 or 0
forget(w, c, id)
if ours then
  call('DEL', h)
  nudge(w, c, true)
elseif there == 1 and not held then
  -- The claim has held the lock on the other nodes, or gives up in its turn. Either way, the next waiter needs this
  -- node's signal. Another waiter's turn is not begun anew, or a dead waiter could keep it for ever.
  local turn = call('HGET', c, NEXT)
  if not turn or unpack(turn)[1] == id then
    call('HDEL', c, NEXT)
    nudge(w, c, true)
  end
end
if bury == '1' or there == 0 then call('SET', KEYS[6], there, 'PX', ARGV[3]) end
return publish(there)
