-- The holds of a re-entrant owner. A fragment, not a script of its own.
--
-- Redisson's hash only counts an owner's holds. Each of ours also has a hold key, whose value is the
-- owner and whose ttl is the lease. The index, a hash beside the lock, has these fields:
--   <hold key>  one for each of our holds, expired or not: '' if the lock counts it, '?' if it may
--               belong to an earlier lock of the same owner, 'x' if it expired and was subtracted
--   limit       '<ms> <gap>', see validity_limit; 0 ms is no limit, and absent means '0 0'
-- A stored hold key may be missing from the index, and is still valid.
-- A stored lock may also have a key and an index field called <hold key>:end. They are ignored.

-- Covers the time that passes inside a script, in ms.
local GAP_TOLERANCE = 1000

local function has_expired(hold)
  return redis.call('EXISTS', hold) == 0
end

-- Returns the holds in the index that the lock counts.
local function counted_holds(index)
  local holds, fields = {}, redis.call('HGETALL', index)
  for i = 1, #fields, 2 do
    if fields[i + 1] == '' then
      holds[#holds + 1] = fields[i]
    end
  end
  return holds
end

-- Returns the recorded limit, or false, and whether another client has changed the lock's ttl since
-- our last write. See validity_limit.
local function read_limit(key, index)
  local limit, gap = string.match(redis.call('HGET', index, 'limit') or '0 0', '(%S+) (%S+)')
  local was_reset = math.abs(redis.call('PTTL', index) - redis.call('PTTL', key) - gap) > GAP_TOLERANCE
  return limit ~= '0' and tonumber(limit), was_reset
end

-- Returns whether `holds` are all that the lock counts. An expired hold is subtracted only then,
-- because its count could otherwise be another client's.
local function are_all_holds(key, index, owner, holds)
  local limit, was_reset = read_limit(key, index)
  return not limit and not was_reset and tonumber(redis.call('HGET', key, owner)) == #holds
end

-- Returns whether every hold of the lock, except `hold`, has expired.
local function is_last_live_hold(key, hold, index, owner)
  local holds, is_counted = counted_holds(index), false
  for _, other in ipairs(holds) do
    if other == hold then
      is_counted = true
    elseif not has_expired(other) then
      return false
    end
  end
  return is_counted and are_all_holds(key, index, owner, holds)
end

-- Subtracts `hold` from the lock's count if it has expired. Returns whether it is subtracted now,
-- so that a repeated release gets the same reply.
local function remove_expired_hold(key, hold, index)
  local state = redis.call('HGET', index, hold)
  if state ~= '' or not has_expired(hold) then
    return state == 'x'
  end
  -- Only a live hold names the owner, and so shows that the index belongs to this lock.
  local holds, owner = counted_holds(index), false
  for _, other in ipairs(holds) do
    owner = owner or redis.call('GET', other)
  end
  if not owner or not are_all_holds(key, index, owner, holds) then
    return false
  end
  -- First, because a full server allows it and every write after it.
  redis.call('HDEL', index, hold)
  redis.call('HSET', index, hold, 'x')
  redis.call('HINCRBY', key, owner, -1)
  return true
end

-- Returns whether the owner of `hold`, which has ended, has the lock. If the caller does not know
-- `owner`, a live hold in the same index names it.
local function has_same_owner(key, hold, index, owner)
  if owner and owner ~= '' then
    return redis.call('HEXISTS', key, owner) == 1
  end
  for _, other in ipairs(redis.call('HGET', index, hold) and counted_holds(index) or {}) do
    owner = redis.call('GET', other)
    if owner then
      return redis.call('HEXISTS', key, owner) == 1
    end
  end
  return false
end

-- Ends the holds of a lock that is gone, so that they cannot act on the owner's next lock.
local function clear_holds(index)
  local fields = redis.call('HGETALL', index)
  for i = 1, #fields, 2 do
    if fields[i] ~= 'limit' then
      redis.call('DEL', fields[i])
    end
  end
  redis.call('DEL', index)
end

-- Returns the longest lease, in ms, that a hold may count on, or nil if there is no limit.
--
-- Redisson resets the ttl to its own lease when it renews or unlocks. That lease is at least the
-- ttl that we find, unless we extended that ttl ourselves. `gap`, the distance between the expiry
-- of the index and that of the lock after our last write, tells the two cases apart.
--
-- Another client's write may also have replaced the lock. On entry after such a write, the earlier
-- holds are marked '?', so that a stale one cannot pass for a hold of Redisson.
local function validity_limit(key, index, owner, entering)
  local limit, was_reset = read_limit(key, index)
  if was_reset and not entering then
    -- That client may have taken over the count of a hold whose key is gone.
    for _, hold in ipairs(counted_holds(index)) do
      if redis.call('EXISTS', hold) == 0 then
        redis.call('HDEL', index, hold)
      end
    end
  end
  if not limit and not entering then
    return nil
  end
  local found = redis.call('PTTL', key)
  if found < 0 then
    return nil
  end
  local count, ours = tonumber(redis.call('HGET', key, owner)) or 0, counted_holds(index)
  local lost_holds = count < #ours + (limit and 1 or 0)
  if entering and (was_reset or lost_holds) then
    for _, hold in ipairs(ours) do
      redis.call('HSET', index, hold, '?')
    end
  elseif count <= #ours then
    return nil
  elseif limit and not was_reset then
    return limit
  end
  return math.max(found, 1)
end

-- Stores what read_limit returns, after we have changed the ttl of the lock or the index.
local function write_limit(index, limit, gap)
  if limit or gap > GAP_TOLERANCE then
    redis.call('HSET', index, 'limit', string.format('%.0f %.0f', limit or 0, gap))
  else
    redis.call('HDEL', index, 'limit')
  end
end

-- Makes the lock expire with the longest of its holds, if it would outlast them all and no other
-- client can have one. Returns whether it did.
local function expire_with_holds(key, index, owner)
  local holds, left, longest = counted_holds(index), redis.call('PTTL', key), 1
  for _, hold in ipairs(holds) do
    longest = math.max(longest, redis.call('PTTL', hold))
    if left <= longest + GAP_TOLERANCE then
      return false
    end
  end
  if not are_all_holds(key, index, owner, holds) then
    return false
  end

  redis.call('PEXPIRE', key, longest)
  -- Any other field of the index may name a hold that lasts longer.
  if #redis.call('HGETALL', index) == 2 * #holds then
    redis.call('PEXPIRE', index, longest)
  end
  write_limit(index, nil, redis.call('PTTL', index) - longest)
  return true
end

-- Creates or extends a hold that the lock already counts. Returns the time it has left, in ms.
-- `from` is the hold that this one replaces, if any.
local function extend_hold(key, hold, index, owner, ttl, limit, from)
  -- The limit applies to the lock too, because an expired hold cannot release it.
  ttl = math.min(ttl, limit or ttl)
  local left = math.max(redis.call('PTTL', hold), ttl)
  -- First, because a full server allows it and every write after it.
  redis.call('PEXPIRE', key, ttl, 'GT')
  redis.call('SET', hold, owner, 'PX', left)
  redis.call('HSET', index, hold, redis.call('HGET', index, from or hold) or '')
  local lock_left = redis.call('PTTL', key)
  local index_left = math.max(redis.call('PTTL', index), lock_left, left)
  redis.call('PEXPIRE', index, index_left)
  write_limit(index, limit, index_left - lock_left)
  return math.min(left, limit or left, math.max(lock_left, ttl))
end

-- Checks the permissions for the functions above. Requires acl.lua.
local function need_holds(index)
  need(index, 'DEL', 'EXISTS', 'HDEL', 'HGETALL', 'HSET', 'PEXPIRE', 'PTTL', 'SET')
end

