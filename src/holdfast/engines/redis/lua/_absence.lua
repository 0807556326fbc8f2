-- Asks whether a waiter's client is still connected. absence.py says why a wrong answer is safe.

-- PUBSUB NUMSUB would count too, but needs another permission. An error, which `pcall` returns as a table, is no sign.
local function is_absent(id, channel)
  return channel ~= LockValue.NO_CHANNEL and id:find(Absence.ID_MARK) and redis.pcall('PUBLISH', channel, '') == 0
end
