-- Gives a node the marker of a store, and replies with the node's marker.

--#include _prefix.lua
--#include _clock.lua
--#include _marker.lua
--#include _floor.lua
local prefix = prefix_of(NodeCall.MARKER_KEY)
local store, epoch, state, incarnation, replaced_store, run_id = unpack(ARGV)

local data = read_marker(prefix)
local compared_ms = string.format('%.0f', read_clock_ms())
local former = data and parse_marker(data)
if data and not former then return {NodeReply.OTHER_LAYOUT, data} end
if former and former.store ~= replaced_store then
  -- A marker of the present run is left alone, so a late or repeated request cannot empty a node that has been filled.
  if former.run_id == run_id or former.store ~= store then return data end
  if tonumber(former.epoch) > tonumber(epoch) then epoch = former.epoch end
  compared_ms = former.compared_ms
else
  adopt_generation(prefix, NodeText.FIRST_GENERATION)
end
return write_marker(prefix, {
  store = store, epoch = epoch, state = state, incarnation = incarnation, run_id = run_id, compared_ms = compared_ms,
})
