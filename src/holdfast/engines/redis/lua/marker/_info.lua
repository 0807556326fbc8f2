-- What INFO says of the server. marker_sighting.py reads a plain INFO in the same way.

-- Return a section of INFO, or '' if scripts may not call it.
local function info_section(name)
  local text = redis.pcall('INFO', name)
  return type(text) == 'string' and text or ''
end

local function count_flushes(command_stats)
  local flushes = 0
  for _, command in ipairs({'flushall', 'flushdb', 'swapdb'}) do
    -- The section is long, and a search for plain text is quicker than one for a pattern.
    local _, label_end = command_stats:find('cmdstat_' .. command .. ':calls=', 1, true)
    if label_end then flushes = flushes + (command_stats:match('%d+', label_end) or 0) end
  end
  return flushes
end

-- Return how often a replica has attached to this process, with or without loading a copy.
local function count_attachments(stats)
  return (stats:match('sync_full:(%d+)') or 0) + (stats:match('sync_partial_ok:(%d+)') or 0)
end

-- Return the addresses of the connected replicas, with spaces between them.
local function list_replicas(replication)
  local addresses = {}
  for host, port in replication:gmatch('slave%d+:ip=([^,]+),port=(%d+)') do
    addresses[#addresses + 1] = host .. ':' .. port
  end
  return table.concat(addresses, ' ')
end

-- Return whether the server has started with keys from its disk. `has_loaded_keys` in handshake.py explains the signs.
local function has_loaded_keys()
  local persistence = info_section('persistence')
  local function field(name) return tonumber(persistence:match(name .. ':(%-?%d+)')) end

  local keys = 0
  for count in info_section('keyspace'):gmatch(':keys=(%d+)') do keys = keys + count end
  local NEVER = -1
  local has_read_log = (field('aof_base_size') or 0) > 0 and field('aof_last_rewrite_time_sec') == NEVER
  if has_read_log and keys > 0 then return true end
  local loaded = field('rdb_last_load_keys_loaded')
  if loaded then return loaded + (field('rdb_last_load_keys_expired') or 0) > 0 end
  return keys > (field('rdb_changes_since_last_save') or keys)
end

-- Return the fields of `ServerInfo` but `has_loaded_keys`. `run` is '' if INFO is not asked, or is refused.
local function read_info(asks_info)
  local UNKNOWN = -1
  local server = asks_info and info_section('server') or ''
  local run = server:match('run_id:(%x+)')
  if not run then
    return {
      run = '', former = '', uptime = 0, replicas = UNKNOWN, evicted = 0, flushes = 0, attachments = 0, addresses = '',
    }
  end
  local replication = info_section('replication')
  local stats = info_section('stats')
  return {
    run = run,
    history = replication:match('master_replid:0*(%x*)') or '',
    -- A promoted replica keeps the id of its former primary's history. Other servers have zeros there.
    former = replication:match('master_replid2:0*(%x*)') or '',
    -- The uptime is a difference of whole seconds, so it can be nearly one too high.
    uptime = math.max(0, (server:match('uptime_in_seconds:(%d+)') or 0) - 1) * 1000,
    replicas = tonumber(replication:match('connected_slaves:(%d+)')) or UNKNOWN,
    flushes = count_flushes(info_section('commandstats')),
    evicted = tonumber(stats:match('evicted_keys:(%d+)')) or 0,
    attachments = count_attachments(stats),
    addresses = list_replicas(replication),
  }
end
