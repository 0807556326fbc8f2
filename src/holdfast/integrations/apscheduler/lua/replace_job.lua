-- Replace a job of APScheduler's RedisJobStore, or remove it if no new state is given.
-- Returns 1, or 0 without a change if the job is no longer as it was read.
local jobs, run_times = unpack(KEYS)
local id, old_state, new_state, next_run_time = unpack(ARGV)

if redis.call('HGET', jobs, id) ~= old_state then
  return 0
end
if new_state then
  redis.call('HSET', jobs, id, new_state)
  redis.call('ZADD', run_times, next_run_time, id)
else
  redis.call('HDEL', jobs, id)
  redis.call('ZREM', run_times, id)
end
return 1
