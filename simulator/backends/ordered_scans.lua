-- Stand-ins for the commands whose order follows Redis's hash tables. Each server draws its own seed for these, and
-- resizes them on a timer in real time. Here, a name's place depends on the name alone.

local ALL_AT_ONCE = 1000000000

-- The place is never 0, which is the cursor that begins and ends a scan.
local function place_of(name)
  return 1 + tonumber(string.sub(redis.sha1hex(name), 1, 12), 16)
end

-- Return the next cursor, and the first `count` names from `cursor` on. The cursor is a place, so a scan returns each
-- name that stays, whatever else comes or goes.
local function page_of(names, cursor, count)
  local places, rest = {}, {}
  for _, name in ipairs(names) do
    places[name] = place_of(name)
    if places[name] >= tonumber(cursor) then rest[#rest + 1] = name end
  end
  table.sort(rest, function(left, right) return places[left] < places[right] end)
  local following = rest[count + 1]
  if not following then return '0', rest end
  return string.format('%.0f', places[following]), {unpack(rest, 1, tonumber(count))}
end

-- As in Redis, the pattern is applied after the page is cut, so a page can be empty before the scan ends.
local function ordered_SCAN(cursor, ...)
  local words = {...}
  local options = {MATCH = '*'}
  for at = 1, #words, 2 do options[words[at]] = words[at + 1] end

  local all_keys = redis.call('SCAN', 0, 'COUNT', ALL_AT_ONCE)[2]
  local matching_keys = redis.call('SCAN', 0, 'MATCH', options.MATCH, 'COUNT', ALL_AT_ONCE)[2]
  local matches = {}
  for _, key in ipairs(matching_keys) do matches[key] = true end

  local next_cursor, page = page_of(all_keys, cursor, options.COUNT)
  local found = {}
  for _, key in ipairs(page) do
    if matches[key] then found[#found + 1] = key end
  end
  return {next_cursor, found}
end

local function ordered_HSCAN(key, cursor, _, count)
  local next_cursor, page = page_of(redis.call('HKEYS', key), cursor, count)
  local found = {}
  for _, field in ipairs(page) do
    found[#found + 1] = field
    found[#found + 1] = redis.call('HGET', key, field)
  end
  return {next_cursor, found}
end

local function ordered_SMEMBERS(key)
  local _, members = page_of(redis.call('SMEMBERS', key), 0, ALL_AT_ONCE)
  return members
end

