-- shorten (redisson rw): compare, then bring the expiry nearer, never later. Begins with held.lua,
-- readers.lua and free.lua.
--
-- KEYS  the names, in order, none twice; then the key of a reader's lease for each
-- ARGV  1 how many names, 2 the token's own field, 3 ttl_ms, 4 how to tell (free.lua), then for
--       each name its channel and what the keys of readers' leases begin with, then 1 if the
--       token may be a reader
--
-- Reply: the most time left in ms, or why it is not held (held.lua; nothing changed)
--
-- Atomic: all of it; all keys are read and checked before the first write. Where others read, too, the
-- hash lasts as long as they do.

local count, own, ttl = tonumber(ARGV[1]), ARGV[2], tonumber(ARGV[3])
local how = how_held(1, count, own, ARGV[5 + 2 * count] == '1')
if how ~= 'w' and how ~= 'r' then
  return how
end
need(KEYS[1], 'HDEL', 'HGET', 'HKEYS')
local most = 0
for i = 1, count do
  local channel, before = ARGV[3 + 2 * i], ARGV[4 + 2 * i]
  local at = how == 'r' and KEYS[i + count] or KEYS[i]
  -- Looked at before it is moved: whoever may not look has changed nothing.
  local left = redis.call('PTTL', at)
  redis.call('PEXPIRE', at, ttl, 'LT')
  if how == 'r' then
    expire_with_readers(KEYS[i], before)
  end
  -- The waiters' timers are still set to the old expiry.
  say(ARGV[4], channel, '1')
  most = math.max(most, left >= 0 and left < ttl and left or ttl)
end
return most
