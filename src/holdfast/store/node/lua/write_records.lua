-- Writes records by the rule of `record.accept`: unless the node has later ones, or a fence excludes them.
-- The reply has the node's state, a text with the outcome of each record, and the highest stamp of each record that was
-- not kept. The fast path replies with the state alone. In a strict store, an empty node has no vote.

--#include _prefix.lua
local prefix = prefix_of(NodeCall.MARKER_KEY)
local record_count = #KEYS - NodeCall.KEYS_BEFORE_RECORDS
local is_cache = WriteCall.GENERATION == ''
local run_id = ARGV[#ARGV]

-- The fast path is for one plain value. It saves defining the functions of the general path.
-- Return the node's state and the record's expiry, if the general path would do nothing but store `new` as it is.
-- This only reads, so the general path can take over in any other case.
local function check_plain_write(prefix, key, new, is_cache, run_id)
  local _, flags, token, counter, _, expires_ms = struct.unpack(RecordLayout.FIXED, new)
  if flags ~= RecordLayout.PLAIN then return nil end

  -- `admit` would neither refuse nor change the marker, and the write is not below the floor.
  local marker, floor = unpack(redis.call('MGET', NodeCall.MARKER_KEY, prefix .. NodeKey.FLOOR))
  local layout, store, epoch, state, marker_run_id =
    string.match(marker or '', '^([^ ]+) ([^ ]+) ([^ ]+) ([^ ]+) [^ ]+ ([^ ]+) ')
  if layout ~= NodeText.LAYOUT or marker_run_id ~= run_id then return nil end
  if store ~= NodeCall.STORE or epoch ~= NodeCall.EPOCH then return nil end
  if not is_cache then
    local least = string.match(floor or NodeText.NO_FLOOR, '^%d+')
    if tonumber(WriteCall.GENERATION) < tonumber(least) then return nil end
  end

  -- `accept` would keep the record unchanged: there is no fence to obey or to carry over, and its stamp is higher.
  local stored = redis.call('GETRANGE', key, '0', RecordLayout.HEAD_LAST_OFFSET)
  local stored_flags, stored_token, stored_counter = RecordLayout.DELETED, 0, 0
  if stored ~= '' then
    if string.byte(stored) ~= RecordLayout.NUMBER then return nil end
    _, stored_flags, stored_token, stored_counter = struct.unpack(RecordLayout.UP_TO_COUNTER, stored)
  end
  local has_no_fence = stored_flags == RecordLayout.PLAIN or stored_flags == RecordLayout.DELETED
  if has_no_fence and token == stored_token and counter > stored_counter then return state, expires_ms end
end

local first_key = WriteCall.FIRST_KEY
local first_record = WriteCall.FIRST_RECORD
local state, expires_ms
if record_count == 1 then state, expires_ms = check_plain_write(prefix, first_key, first_record, is_cache, run_id) end
if expires_ms == RecordLayout.NEVER then
  -- This is all that `write_record` does for such a value.
  redis.call('SET', first_key, first_record)
  return state
end
--#include _writing.lua
if state then
  write_record(prefix, first_key, first_record, is_cache, WriteCall.SENT_MS)
  return state
end

-- The general path.

--#include _marker.lua
--#include _floor.lua
--#include _record.lua

-- Decide on a write to `key`, whose record begins with `head`. Return the outcome, and the record to store, if any.
local function accept(key, head, new)
  local stamp = stamp_of(new)
  local stored_stamp = stamp_of(head)
  local stored_fence = fence_of(head)
  local fence = higher_of(stored_fence, fence_of(new))
  if stamp == stored_stamp then
    -- A repeated write can only raise the fence.
    if fence == stored_fence then return NodeReply.KEPT end
    return NodeReply.KEPT, with_fence(read_record(key), fence)
  end
  if is_below(stamp, stored_fence) then return NodeReply.FENCED end
  if is_below(stamp, stored_stamp) then return NodeReply.NEWER end
  return NodeReply.KEPT, with_fence(new, fence)
end

-- Admit a cache's write to a node that has not joined the store since it started. It counts as empty.
local function admit_unjoined()
  local former = parse_marker(read_marker(prefix) or '')
  if former and tonumber(former.epoch) > tonumber(NodeCall.EPOCH) then
    return nil, {NodeReply.REFUSED, NodeReply.CLIENT_OUTDATED, former.epoch}
  end
  return {state = NodeText.EMPTY}
end

local marker, refusal = admit(prefix, NodeCall.STORE, NodeCall.EPOCH, run_id)
if refusal and is_cache then
  local _, why = unpack(refusal)
  if why == NodeReply.UNKNOWN_NODE then marker, refusal = admit_unjoined() end
end
if refusal then return refusal end
if not is_cache then
  if record_count == 0 then
    adopt_generation(prefix, WriteCall.GENERATION)
  elseif is_below_floor(prefix, WriteCall.GENERATION) then
    return {NodeReply.REFUSED, NodeReply.BELOW_FLOOR, ''}
  end
end

local outcomes = {}
local reply = {marker.state, ''}
for number = 1, record_count do
  local key = KEYS[NodeCall.KEYS_BEFORE_RECORDS + number]
  local head = read_head(key)
  refusal = layout_refusal(head)
  if refusal then return refusal end
  local outcome, record = accept(key, head, ARGV[WriteCall.BEFORE_RECORDS + number])
  if record then write_record(prefix, key, record, is_cache, WriteCall.SENT_MS) end
  if outcome ~= NodeReply.KEPT then reply[#reply + 1] = highest_of(head) end
  outcomes[number] = outcome
end
reply[WriteCall.OUTCOMES_IN_REPLY] = table.concat(outcomes)
return reply
