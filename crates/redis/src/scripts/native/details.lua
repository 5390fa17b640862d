-- Inspects one name, and lists its shares and waiters without their tokens. It writes nothing.
-- The Rust counterpart is core/src/details.rs.
--
-- KEYS  1 the key of the name
-- ARGV  1 the maximum number of waiters
--
-- The reply is a list. After the server's time(16) come:
--   the state, as in inspect.lua
--   q waiting(8) kind(1) limit(10)                  the limit is zero if none is stored
--   s end(16) number(16) marks(1) metadata          for each share, newest first
--   w seen(16) is_set(1) mode(1) weight(10) limit(10) owner length(2) owner metadata
--                                                   for each waiter; the mode 'x' is exclusive
--
-- luacheck: read globals ARGV KEYS crowds format look none now parse_place proof raw_place waiting who

-- Gaps and expired entries count too, so that a neglected queue cannot make the script slow.
local MAX_ENTRIES_READ = 20000
local EXCLUSIVE = { letter = 'x', weight = 1 }

local key, max_waiters = KEYS[1], tonumber(ARGV[1])
local record, failure = look(key, none)
if failure then
  return failure
elseif not record then
  return { now, 'e' .. none }
elseif record.foreign then
  return { now, 'f' .. record.foreign }
end

local crowd, queue = record.crowd, record.line
local reply = {
  now,
  record.live and 'h' .. proof(record) .. who(record, true) or 'e' .. record.fence,
  format('q%08d%s%010.0f', waiting(record), record.kind or 'm', crowd and crowd.limit or 0),
}

if crowd then
  table.sort(crowd.shares, crowds.is_before)
  for i = #crowd.shares, 1, -1 do
    local share = crowd.shares[i]
    reply[#reply + 1] = format('s%016.0f', share.ends) .. share.fence .. share.marks .. share.metadata
  end
end

if queue then
  local full = #reply + max_waiters
  for number = queue.head, math.min(queue.tail, queue.head + MAX_ENTRIES_READ) do
    local raw = raw_place(key, queue, number)
    local entry = raw and parse_place(raw, number)
    if entry and not entry.is_lapsed then
      local mode = entry.mode or EXCLUSIVE
      local owner = mode.owner or ''
      reply[#reply + 1] = 'w' .. entry.seen .. (entry.is_set and '1' or '0') .. mode.letter
        .. format('%010.0f%010.0f%02d', mode.weight, mode.limit or 0, #owner) .. owner .. entry.metadata
      if #reply == full then
        break
      end
    end
  end
end
return reply
