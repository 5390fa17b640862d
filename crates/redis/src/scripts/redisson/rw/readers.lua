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

-- The count of one of our readers once it has been shortened. Redisson reads it as 1, and never
-- writes it.
local SHORTENED = '01'

local function may_be_ours(field)
  return string.sub(field, -2) == ':0'
end

-- Java can pass thread ID 0 too, but its client ID is always a version 4 UUID. So is one of our
-- tokens in 64, which then gets the caution that a Java reader gets.
local function is_ours(field, count)
  local may_be_java = string.find(field, '^%x+%-%x+%-4%x+%-[89ab]')
  return count == SHORTENED or may_be_ours(field) and not may_be_java
end

-- Returns the fields of the shortened readers, and whether the lock has any other reader.
local function shortened_readers(key)
  local fields, has_others, cursor = {}, false, '0'
  repeat
    -- The dialect's ACL does not allow HGETALL.
    local page = redis.call('HSCAN', key, cursor, 'COUNT', '1000')
    local entries = page[2]
    for i = 1, #entries, 2 do
      if entries[i + 1] == SHORTENED then
        fields[#fields + 1] = entries[i]
      elseif entries[i] ~= 'mode' then
        has_others = true
      end
    end
    cursor = page[1]
  until cursor == '0'
  return fields, has_others
end

-- Records that the reader `own` has been shortened, and makes the lock expire with its last reader if
-- all have been. Removes those that have expired, because they may never be released.
local function expire_with_readers(key, before, own)
  redis.call('HSET', key, own, SHORTENED)

  local fields, has_others = shortened_readers(key)
  local longest = 1
  for _, field in ipairs(fields) do
    local left = redis.call('PTTL', before .. field .. ':rwlock_timeout:1')
    longest = math.max(longest, left)
    if left == -2 then
      redis.call('HDEL', key, field)
    end
  end

  -- Any other reader may be an old version, whose key understates its lease. It sets the lock's
  -- expiry itself when it leaves.
  if not has_others then
    redis.call('PEXPIRE', key, longest, 'LT')
  end
end

-- Returns the longest time that a reader has left, in ms, and the names without braces of the
-- missing keys. A missing key belongs to an expired hold or to an old version.
local function reader_leases(key, before)
  local most, missing = 0, {}
  for _, field in ipairs(redis.call('HKEYS', key)) do
    local count = field ~= 'mode' and string.sub(field, -6) ~= ':write' and redis.call('HGET', key, field)
    for i = tonumber(count) or 0, 1, -1 do
      local suffix = field .. ':rwlock_timeout:' .. i
      local left = redis.call('PTTL', before .. suffix)
      most = math.max(most, left)
      if left == -2 and not is_ours(field, count) then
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
    if field ~= 'mode' and not may_be_ours(field) then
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

