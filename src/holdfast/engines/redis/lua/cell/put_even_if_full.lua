-- Does what put.lua does, after a write that needs no memory. Even a full server then allows the others.

redis.call('HDEL', RedisCellKey.HEAD, RedisCellField.ABSENT)
--#include cell/put.lua
