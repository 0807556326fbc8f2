-- Writes the compact form of a mark, which compact_marks.py describes.

local call = redis.call

-- Compact a mark whose lease begins now, if its queue is one that `expand_mark` would restore.
local function compact_mark(queue, mark)
  local is_alone = queue.holder_count == 1 and queue.waiter_count == 0
  local is_plain = queue.capacity == 1 and queue.load == 1 and queue.announcing == Announcing.OFF
  if not (is_alone and is_plain) then return end
  call('DEL', queue.hash, queue.holders)
  call('HSET', queue.hash,
    QueueField.LAYOUT, QueueLayout.COMPACT_MARK,
    QueueField.COMPACT_MARK, cmsgpack.pack(mark.id, mark.token, mark.ttl, mark.entered_at, mark.owner, mark.payload))
  call('PEXPIRE', queue.hash, string.format('%.0f', math.ceil(mark.ttl)))
end
