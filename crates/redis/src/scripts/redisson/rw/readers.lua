-- The leases of a lock's readers. A fragment, not a script of its own.
--
-- Each read hold has a key whose ttl is its lease. `before` is the start of those keys' names, which
-- are built here because no caller knows the other readers. Old versions of Redisson differ:
--   before 3.8.1  the watchdog renews the hash, but not these keys
--   before 3.5.5  the keys have no braces around the lock's name
--   before 3.3.2  the keys have other names, or do not exist

-- luacheck: read globals redis, ignore 211/may_join 211/longest_lease 211/expire_with_readers

-- Covers the time that passes inside a script, in ms.
local TTL_TOLERANCE = 1000

-- The count of each of our readers. Redisson reads it as 1, and never writes it.
local OUR_COUNT = '01'

local UUID_LENGTH = 36
-- The position of a UUID's version digit. Its variant begins the next group.
local UUID_VERSION_AT = 15

-- Our fields are `UUID:0`, but Java can pass that thread ID too. Its UUID always has version 4, so
-- only those fields need a look at the count. That saves a command for most readers, and recognises
-- most of those that 0.2.0 stored with the count 1.
local function is_ours(key, field)
  if string.sub(field, UUID_LENGTH + 1) ~= ':0' then
    return false
  end

  local may_be_java = string.find(field, '^4...%-[89ab]', UUID_VERSION_AT)
  return not may_be_java or redis.call('HGET', key, field) == OUR_COUNT
end

-- Removes the fields of our readers whose leases have ended, and makes the lock expire with the last
-- of the others. A shortened reader may never be released, so the hash would otherwise grow.
local function expire_with_readers(key, before)
  local longest, has_java_reader = 1, false
  for _, field in ipairs(redis.call('HKEYS', key)) do
    if is_ours(key, field) then
      local left = redis.call('PTTL', before .. field .. ':rwlock_timeout:1')
      longest = math.max(longest, left)
      if left == -2 then
        redis.call('HDEL', key, field)
      end
    elseif field ~= 'mode' then
      has_java_reader = true
    end
  end

  -- An old version of Redisson renews only the hash, so its reader's key may understate the lease.
  if not has_java_reader then
    redis.call('PEXPIRE', key, longest, 'LT')
  end
end

-- Returns the longest time that a reader has left, in ms, and the names without braces of the
-- missing keys. A missing key belongs to an expired hold or to an old version.
local function reader_leases(key, before)
  local most, missing = 0, {}
  for _, field in ipairs(redis.call('HKEYS', key)) do
    local holds = field ~= 'mode' and string.sub(field, -6) ~= ':write' and tonumber(redis.call('HGET', key, field))
    for i = holds or 0, 1, -1 do
      local suffix = field .. ':rwlock_timeout:' .. i
      local left = redis.call('PTTL', before .. suffix)
      most = math.max(most, left)
      if left == -2 and not is_ours(key, field) then
        missing[#missing + 1] = key .. ':' .. suffix
      end
    end
  end
  return most, missing
end

-- Returns whether the hash outlasts every known lease, so that a reader without a key must have set
-- its ttl.
local function has_hidden_reader(key, most, missing)
  return #missing > 0 and redis.call('PTTL', key) > most + TTL_TOLERANCE
end

-- Returns whether a reader can join. An old reader's release would delete the hash under it.
local function may_join(key, before)
  for _, field in ipairs(redis.call('HKEYS', key)) do
    if field ~= 'mode' and not is_ours(key, field) then
      return not has_hidden_reader(key, reader_leases(key, before))
    end
  end
  return true
end

-- Returns the longest time that a reader of any version has left, in ms, and whether some reader may
-- have longer. `released` is the time that the hold just removed had left.
local function longest_lease(key, before, released, is_cluster)
  local most, missing = reader_leases(key, before)
  local is_uncertain = false
  -- Keys without braces are in other slots, so those versions cannot use a cluster.
  for _, old_key in ipairs(is_cluster and {} or missing) do
    local left = redis.pcall('PTTL', old_key)
    if type(left) == 'table' then
      is_uncertain = true
    else
      most = math.max(most, left)
    end
  end
  return most, is_uncertain or has_hidden_reader(key, math.max(most, released), missing)
end

