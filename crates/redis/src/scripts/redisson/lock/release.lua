-- release (redisson lock): end one hold of each name that the token still has. Begins with free.lua,
-- acl.lua and holds.lua.
--
-- KEYS  the names, in order, none twice; then a hold of each; then the index of each (holds.lua)
-- ARGV  1 how many names, 2 the token's own field, 3 how to tell (free.lua), then the channel of each,
--       then the token's owner or ''
--
-- Reply, the worst letter over all names
--   h  ended now   x  nothing was there, or the hold had expired   t  somebody else's, and untouched
--
-- Atomic: all of it. Each key is read before it is changed.

local count = tonumber(ARGV[1])
local worst = 'h'
need(KEYS[1], 'DEL', 'EXISTS', 'HINCRBY')
for i = 1, count do
  local owner = redis.call('GET', KEYS[count + i])
  local field, index = owner or ARGV[2], KEYS[2 * count + i]
  if owner then
    need_holds(index)
  end
  local holds = redis.pcall('HGET', KEYS[i], field)
  local has_other_holds = false
  if type(holds) == 'table' then
    if string.sub(holds.err, 1, 9) ~= 'WRONGTYPE' then
      return holds
    end
    worst = 't'
  elseif holds then
    local is_last = holds == '1' or owner and is_last_live_hold(KEYS[i], KEYS[count + i], index, owner)
    -- A full server allows HINCRBY only after another write.
    if not is_last then
      redis.call('DEL', KEYS[count + i])
    end
    if is_last or redis.call('HINCRBY', KEYS[i], field, -1) <= 0 then
      free(KEYS[i], ARGV[3], ARGV[3 + i])
      if owner then
        clear_holds(index)
      end
    else
      has_other_holds = true
    end
  elseif redis.call('EXISTS', KEYS[i]) == 1 and not remove_expired_hold(KEYS[i], KEYS[count + i], index)
    and not has_same_owner(KEYS[i], KEYS[count + i], index, ARGV[4 + count]) then
    worst = 't'
  elseif worst == 'h' then
    worst = 'x'
  end
  if owner then
    redis.call('DEL', KEYS[count + i])
    redis.call('HDEL', index, KEYS[count + i])
  end
  if owner and has_other_holds then
    local left = redis.call('PTTL', KEYS[i])
    -- A renewed hold keeps over half of the time, so an ordinary inner release wakes nobody.
    if expire_with_holds(KEYS[i], index, owner) and redis.call('PTTL', KEYS[i]) < left / 2 then
      wake(ARGV[3], ARGV[3 + i])
    end
  end
end
wrote = worst == 'h'
return worst
