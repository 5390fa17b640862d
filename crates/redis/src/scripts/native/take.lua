-- take: the beginning of acquire, which see. What is nearly always the case is decided here, before
-- anything else is made: one name that is free, or held, or that others wait for already. Begins with
-- clock.lua and seize.lua.

local token, life_ms, lease, deadline, wish = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
local floor, proposed = ARGV[6], ARGV[7]

local waiting_max = 10000
local sub, byte = string.sub, string.byte
local count = #KEYS
local taken, fields, is_first_waiter
local line, reserve
if wish then
  local a, b, c, d
  line, a, b, c, d = byte(wish, 27, 31)
  reserve = a + b + c + d > 192 and sub(wish, 28, 31)
end
-- The caller has seen a line here: to look for it first saves the error of a command for strings,
-- which costs as much as two commands.
if line == 50 and count == 1 then
  fields = redis.pcall('HMGET', KEYS[1], 'r', 'q', 'i' .. token)
end

if count == 1 and not (fields and fields[1]) then
  local answer
  answer, taken, is_first_waiter =
    seize(KEYS[1], token, life_ms, lease, deadline, wish, reserve, floor, proposed, ARGV[8])
  if answer then
    return answer
  end
  if wish and taken and taken.err and sub(taken.err, 1, 9) == 'WRONGTYPE' then
    fields = redis.pcall('HMGET', KEYS[1], 'r', 'q', 'i' .. token)
  end
end

-- Encodes the caller's queue entry. See line.lua.
local function queue_entry()
  return token .. now .. sub(wish, 9, 16) .. sub(wish, 1, 8) .. sub(wish, 17, 26) .. '0'
    .. (floor or '0000000000000000') .. sub(wish, 28, 31) .. sub(lease, 9, 24) .. sub(lease, 26)
end

-- Starts a queue, as place.lua does. Two clients that take turns do this at every hand-off.
-- Barging, a cluster (where the slot may be migrating) and all errors take the general path.
if is_first_waiter and line ~= 49 and sub(wish, 32, 32) ~= '2' and (not floor or floor < now) then
  local key, call = KEYS[1], redis.call
  -- Check memory and permissions before DEL. WRONGTYPE means that HSET is otherwise allowed.
  local expiry = sub(redis.pcall('HSET', key, 'r', '').err, 1, 9) == 'WRONGTYPE'
    and call('PEXPIRE', key, '1', 'GT') and call('PEXPIRETIME', key)
  if expiry and expiry > 0 then
    local one, listener = '0000000000000001', sub(taken, 95, 110)
    local bounds = one .. one .. string.format('%016.0f', expiry) .. sub(wish, 32)
    call('DEL', key)
    call('HSET', key, 'r', taken, 'q', bounds, 'w1', queue_entry(), 'i' .. token, '1')
    call('PEXPIRE', key, math.ceil(math.max(expiry - now / 1000, sub(wish, 9, 16) + 0)) + 2)
    if listener ~= '0000000000000000' then
      redis.pcall('PUBLISH', sub(wish, 33) .. listener, 'w' .. sub(taken, 6, 37))
    end
    return now .. 'q00010000000100000001' .. sub(taken, 38, 94) .. sub(taken, 111)
  end
end

-- A place in a line in good order, new or refreshed, behind a lease that runs. Everything else is
-- left to what is below, and nothing was written for it. Numbers are counted up as text, because
-- to format one costs as much as a command.
if fields and fields[1] and fields[2] and sub(wish, 1, 8) ~= '00000000' and byte(wish, 27) ~= 49
  and (not deadline or now <= deadline) and (not floor or floor < now) then
  local find, tonumber, call = string.find, tonumber, redis.call
  local raw, bounds, mine = fields[1], fields[2], fields[3]
  local _, digits = find(raw, '^%d+', 38)
  local _, numbers = find(bounds, '^%d+')
  local marks = byte(raw, 111)
  if sub(raw, 1, 5) == 'fl2mh' and sub(raw, 6, 37) ~= token and digits and digits >= 94
    and marks and marks >= 48 and marks <= 51 and numbers and numbers >= 49
    and (not mine or #mine < 16 and find(mine, '^[1-9]%d*$'))
    and sub(raw, 71, 86) + sub(raw, 87, 94) * 1000 >= now + 1 then
    local key = KEYS[1]
    local length = (call('HLEN', key) - 2) / 2
    local head, tail = sub(bounds, 1, 16) + 0, sub(bounds, 17, 32) + 0
    local gaps = tail - head + 1 - length
    local ahead = (mine or tail + 1) - head
    if length % 1 == 0 and length > 0 and gaps >= 0 and tail < 1e15
      -- These are the cases in which `position` of line.lua needs no count.
      and (gaps == 0 or ahead > 100 or head + ahead >= tail)
      and (mine and ahead >= 0 and mine + 0 <= tail or not mine and length < waiting_max) then
      local live, who = sub(wish, 9, 16), sub(raw, 38, 94) .. sub(raw, 111)
      local place = queue_entry()
      local n = length
      if mine then
        local done = redis.pcall('HSET', key, 'w' .. mine, place)
        if done ~= 0 and type(done) == 'table' then
          -- Full memory refuses a HSET, but not a PEXPIRE, nor any write that follows one.
          call('PEXPIRE', key, '1', 'GT')
          call('HSET', key, 'w' .. mine, place)
        end
      else
        local last = byte(bounds, 32)
        local wide = last < 57 and sub(bounds, 17, 31) .. string.char(last + 1)
          or string.format('%016.0f', tail + 1)
        local number = string.match(wide, '^0*(.+)')
        local done = redis.pcall('HSET', key, 'q', sub(bounds, 1, 16) .. wide .. sub(bounds, 33),
          'w' .. number, place, 'i' .. token, number)
        if done ~= 2 and type(done) == 'table' then
          if sub(done.err, 1, 3) == 'OOM' then
            return now .. 'b0001' .. string.format('%08d', length) .. who
          end
          return done
        end
        n = n + 1
      end
      -- The key lives as long as the record would at least, mostly longer than anybody waits, and
      -- else a while longer, so that the next one finds it so.
      wrote = true
      local needed = now / 1000 + live + 3
      if sub(bounds, 33, 48) + 0 < needed and call('PEXPIRETIME', key) < needed then
        call('PEXPIRE', key, live + 60000, 'GT')
      end
      local waiting = '000' .. string.char(48 + (n - n % 10000) / 10000,
        48 + (n % 10000 - n % 1000) / 1000, 48 + (n % 1000 - n % 100) / 100,
        48 + (n % 100 - n % 10) / 10, 48 + n % 10)
      ahead = ahead + 1
      return now .. 'q0001' .. (ahead < n and string.format('%08d', ahead) or waiting) .. waiting
        .. who
    end
  end
end

