"""The Lua scripts that probe, mark, compare and empty a node."""

from .layout import BeatsCall, DropCall, PurgeCall
from .scripts import node_script

PROBE = node_script("probe.lua")
KEEP_BEATS = node_script("keep_beats.lua", BeatsCall)
JOIN = node_script("join.lua")
CHANGE_STATE = node_script("change_state.lua")
RAISE_FLOOR = node_script("raise_floor.lua")
SCAN_RECORDS = node_script("scan_records.lua")
SCAN_KEYS = node_script("scan_keys.lua")
PEEK_RECORDS = node_script("peek_records.lua")
SET_USAGES = node_script("set_usages.lua")
SUM_RECORDS = node_script("sum_records.lua")
READ_HINTS = node_script("read_hints.lua")
DROP_HINTS = node_script("drop_hints.lua")
DROP_RECORDS = node_script("drop_records.lua", DropCall)
PURGE_RECORDS = node_script("purge_records.lua", PurgeCall)
WRITE_CHOSEN = node_script("write_chosen.lua")
READ_BOOKMARK = node_script("read_bookmark.lua")
KEEP_BOOKMARK = node_script("keep_bookmark.lua")
