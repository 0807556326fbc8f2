-- Does what enter.lua does, and also replies with a number that no earlier token of the turnstile exceeds.

--#include _spare_tokens.lua

local function enter_claim()
  --#include turnstile/enter.lua
end

-- A turnstile in this layout reserves nothing, so each of its tokens was issued through the namespace's key.
local token_before = string.match(redis.call('GET', TurnstileEnter.NAMESPACE_TOKEN_KEY) or '', '^%d+')
return with_token_before(enter_claim(), token_before)
