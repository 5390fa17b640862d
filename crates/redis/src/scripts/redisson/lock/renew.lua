-- renew (redisson lock): compare, then move the expiry later, never nearer. Begins with held.lua,
-- acl.lua and holds.lua.
--
-- KEYS  of each lease the names, then a hold of each, then the index of each (holds.lua)
-- ARGV  for each lease: how many names it has, the token's own field, ttl_ms, its owner or ''
--
-- Reply: a list, for each lease a number, the least time left in ms (-1: for ever), or a string,
-- why it is not held (held.lua; nothing changed for this lease)
--
-- Atomic: all of it. Of each lease all keys are read and checked before the first write.

local replies = {}
local first = 1
for argument = 1, #ARGV, 4 do
  local count = tonumber(ARGV[argument])
  local why, owners = why_not_held(first, count, ARGV[argument + 1], first + 2 * count, ARGV[argument + 3])
  local reply = why
  if not why then
    local least, ttl = -1, tonumber(ARGV[argument + 2])
    for i = first, first + count - 1 do
      local owner, index = owners[i], KEYS[i + 2 * count]
      -- Read before the first write, in case PTTL is denied.
      local left = redis.call('PTTL', KEYS[i])
      if owner then
        need_holds(index)
        local limit = validity_limit(KEYS[i], index, owner)
        left = extend_hold(KEYS[i], KEYS[i + count], index, owner, ttl, limit)
      else
        redis.call('PEXPIRE', KEYS[i], ttl, 'GT')
        if left >= 0 and left < ttl then
          left = ttl
        end
      end
      if left >= 0 and (least < 0 or left < least) then
        least = left
      end
    end
    reply = least
  end
  replies[#replies + 1] = reply
  first = first + 3 * count
end
return replies
