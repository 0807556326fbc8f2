-- Tells the client how many spare tokens a shared claim has. token_layout.py says why they are safe.

--#include _clock.lua

-- Return the reply of an enter. To a claim's status, add `token_before`, which no earlier token exceeds, if it is known.
local function with_token_before(reply, token_before)
  local token = string.match(reply, '^%d (%d%d+) ')
  -- A token that is ahead of the clock may follow a reservation, from which a lost primary has issued any token.
  if not token_before or not token or tonumber(token) > tonumber(read_clock()) then return reply end
  return reply .. LockReply.TOKEN_BEFORE .. token_before
end
