-- acquire (plain): take several names, all or nothing. One name is usually taken by `SET NX PX GET`
-- alone. Begins with is.lua and acl.lua.
--
-- KEYS  the names, in order, none twice; with ARGV[4], then the signal list of each
-- ARGV  1 token, 2 ttl_ms (decimal), 3 the value: the token and what is behind it,
--       4 present if a release signals waiters through a list
--
-- Reply: a list, a letter first
--   g            taken
--   y pttl       this token has them all already, nothing changed; the least time left, -1 for ever
--   s            this token has some of them: it lost the others
--   b index pttl value  KEYS[index] holds something else: time left, -1 for ever, and what it is
--   f index type KEYS[index] is not a string
--
-- Atomic: all of it; everything is read and checked before the first write.

local count = ARGV[4] and #KEYS / 2 or #KEYS
local mine, busy, holder = 0, nil, nil
for i = 1, count do
  local value = redis.pcall('GET', KEYS[i])
  if type(value) == 'table' then
    if string.sub(value.err, 1, 9) ~= 'WRONGTYPE' then
      return value
    end
    local kind = redis.pcall('TYPE', KEYS[i])
    return { 'f', i, kind.ok or '' }
  end
  if is(value, ARGV[1]) then
    mine = mine + 1
  elseif value and not busy then
    busy, holder = i, value
  end
end
if mine == count then
  local least = -1
  for i = 1, count do
    local left = redis.call('PTTL', KEYS[i])
    if left >= 0 and (least < 0 or left < least) then
      least = left
    end
  end
  return { 'y', least }
end
if mine > 0 then
  return { 's' }
end
if busy then
  check_writable('SET', KEYS[busy], '', 'NX', 'PX', 1)
  return { 'b', busy, redis.call('PTTL', KEYS[busy]), holder }
end
need(KEYS[1], 'DEL')
for i = count + 1, #KEYS do
  need(KEYS[i], 'DEL', 'LPUSH', 'PEXPIRE')
end
for i = 1, count do
  redis.call('SET', KEYS[i], ARGV[3], 'PX', ARGV[2])
end
wrote = true
return { 'g' }
