-- Does what put.lua does, after a write that needs no memory. Even a full server then allows the others.

-- A node without a vote or with another layout must get as far as its refusal, hence `pcall`.
redis.pcall('HDEL', CopyKey.CELL, QuorumConstant.NO_FIELD)
--#include cell/put.lua
