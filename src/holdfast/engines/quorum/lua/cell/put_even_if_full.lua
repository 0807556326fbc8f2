-- Does what put.lua does, after a write that needs no memory. Even a full server then allows the others.

redis.call('HDEL', CopyKey.CELL, QuorumConstant.NO_FIELD)
--#include cell/put.lua
