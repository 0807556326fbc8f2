-- Stores a bookmark. An empty one deletes it.

local key = unpack(KEYS)
local bookmark, lifetime_ms = unpack(ARGV)

-- After a DEL, a server that is out of memory accepts the SET as well.
redis.call('DEL', key)
if bookmark ~= '' then redis.call('SET', key, bookmark) end
if lifetime_ms ~= '0' then redis.call('PEXPIRE', key, lifetime_ms) end
return 1
