-- Does what renew.lua does, for marks, and stores them in the compact form of compact_marks.py.

--#include turnstile/_renewing.lua
--#include turnstile/_compacting.lua

return renew_all(compact_mark)
