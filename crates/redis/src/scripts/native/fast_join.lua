-- Grants a read lock or permits on one name that has no queue. A fragment that follows
-- fast_shares.lua and precedes join.lua, which describes the keys, arguments and replies.
--
-- In any other case it writes nothing. It leaves what it has read in `stored_string` and
-- `stored_fields`, so that join.lua need not read the key again.
--
-- luacheck: globals wrote
-- luacheck: read globals ARGV KEYS load_fast_shares now redis

-- Decodes the mode of a valid request for a read lock or permits.
local function decode_mode(mode)
  local WEIGHT, LIMIT, OWNER_LENGTH = 2, 12, 22
  local MAX_LIMIT = '0001000000'

  local letter = string.sub(mode, 1, 1)
  if letter ~= 's' and letter ~= 'p' then
    return nil
  end

  local weight = string.sub(mode, WEIGHT, LIMIT - 1)
  local limit = string.sub(mode, LIMIT, OWNER_LENGTH - 1)
  if weight == '0000000000' or limit > MAX_LIMIT then
    return nil
  end

  -- `max_used` is how much the other shares may weigh in all.
  if letter == 's' then
    return { kind = 'm', weight = weight, limit = limit, max_used = math.huge }
  end
  return { kind = 's', weight = weight, limit = limit, max_used = limit - weight }
end

-- Returns whether the record `raw` is probably full, or is no shared lock's. This only spares a busy
-- semaphore the cost of decoding its record twice.
local function looks_full(raw, mode)
  local USED, EARLIEST_END, COUNT, LIMIT = 6, 13, 55, 63
  local NO_SUMMARY = '0000000'

  local used = string.sub(raw, USED, EARLIEST_END - 1)
  if used ~= NO_SUMMARY then
    used = tonumber(used)
    return not used or used > mode.max_used
  end

  -- Without a summary, assume that the other shares weigh as much as the caller's.
  local count = tonumber(string.sub(raw, COUNT, LIMIT - 1))
  return not count or count * mode.weight > mode.max_used
end

-- Grants the request and returns true, or changes nothing. `raw` is the record, if the name has one.
local function fast_join(key, raw, is_hash, mode)
  local fast = load_fast_shares()

  local token, retain_ms, lease, deadline, queue_options, floor = unpack(ARGV)
  if now > deadline or floor >= now then
    return false
  end

  -- Returns whether the record allows the request, as far as that is known without its shares.
  local function admits(record)
    local MAX_SHARES = 1024

    -- Only join.lua applies and reports a stored limit below the caller's.
    if record.kind ~= mode.kind or record.limit < mode.limit then
      return false
    end

    -- One more share would need the first summary, or be too many.
    if record.count == fast.FEW_SHARES or record.count >= MAX_SHARES then
      return false
    end

    -- Each share weighs at least 1.
    local least_used = record.summary and record.summary.used or record.count
    if least_used > mode.max_used then
      return false
    end

    -- A released token can only be a delayed copy of its request.
    return not string.find(record.raw, token, 1, true)
  end

  -- Returns whether the user may set the expiry of a share, and release it later.
  local function may_share()
    return fast.may_run('PEXPIRE', key, '1') and fast.may_run('HDEL', key, 'r') and fast.may_run('SET', key, '')
  end

  -- Adds the request's share to the decoded record and writes both. Returns how many milliseconds the
  -- key must live, or nil if the server refuses the write, as it does when its memory is full.
  local function write_share(record, tokens)
    -- The server counts an expiry in whole milliseconds, from an instant before `now`.
    local ROUNDING_MS = 2
    local LISTENER, MARKS = 9, 25
    local UNATTENDED = '2'

    local ttl_ms = string.sub(lease, 1, LISTENER - 1)
    local ends = string.format('%016.0f', now + ttl_ms * 1000)
    -- The clock is the next fencing token, because both the last one and the floor are behind it.
    local fencing_token = now
    local share = ends .. fencing_token .. mode.weight .. string.sub(lease, LISTENER)

    record.count = record.count + 1
    record.fencing_token = fencing_token
    if ends > record.ends then
      record.ends = ends
    end

    local summary = record.summary
    if summary then
      summary.used = summary.used + mode.weight
      if ends < summary.earliest_end then
        summary.earliest_end = ends
      end
      if string.sub(lease, MARKS, MARKS) == UNATTENDED then
        summary.unattended = summary.unattended + 1
      end
    end

    local encoded = fast.encode_record(record)
    local added = redis.pcall('HSET', key, 'r', encoded, 'm', tokens .. token, 's' .. token, share)
    if type(added) ~= 'number' then
      return nil
    end
    return math.ceil((record.ends - now) / 1000) + retain_ms + ROUNDING_MS
  end

  -- Grants a share beside others.
  local function join_others()
    local record = fast.decode_record(raw)
    if not record or record.count == 0 or not admits(record) then
      return false
    end

    local tokens = redis.call('HMGET', key, 'm')[1]
    if not fast.is_complete(key, record, tokens) then
      return false
    end

    if not record.summary then
      local latest_end, used = fast.measure_shares(key, tokens)
      if not latest_end or used > mode.max_used then
        return false
      end
      record.ends = latest_end
    end

    if not may_share() then
      return false
    end

    local life_ms = write_share(record, tokens)
    if not life_ms then
      return false
    end

    redis.call('PEXPIRE', key, string.format('%.0f', life_ms), 'GT')
    return true
  end

  if is_hash then
    return join_others()
  end

  -- Deletes a free record to make way for a hash, and returns how many milliseconds it had left.
  local function delete_free_record()
    local CHANNEL_TYPE, CHANNEL_PREFIX = 32, 33

    -- While a slot migrates, its node refuses commands on absent keys, so the deleted record could not
    -- be replaced. On a cluster, the channel prefix is an absent key in the same slot.
    local is_cluster = string.sub(queue_options, CHANNEL_TYPE, CHANNEL_TYPE) == '2'
    if is_cluster then
      local migration_error = redis.pcall('GET', string.sub(queue_options, CHANNEL_PREFIX))
      if migration_error then
        return nil
      end
    end

    -- This changes nothing, but fails if the memory is full. Redis checks its memory only until a
    -- script's first write, so it refuses nothing after the DEL.
    local memory_error = redis.pcall('SET', key, '', 'NX', 'KEEPTTL')
    if memory_error then
      return nil
    end

    local expiry_ms = redis.call('PEXPIRETIME', key)
    redis.call('DEL', key)
    return math.ceil(expiry_ms - now / 1000) + 1
  end

  -- Grants the first share of a name.
  local function join_first()
    local record = { kind = mode.kind, limit = mode.limit, count = 0, spent_count = 0, raw = '' }
    if raw then
      record = fast.decode_record(raw)
    end
    if not record or record.count > 0 or not admits(record) then
      return false
    end

    local may_read = fast.may_run('HLEN', key) and fast.may_run('HMGET', key, 'r')
    if not may_read or not fast.may_run('HSET', key, 'r', '') or not may_share() then
      return false
    end

    local left_ms = 0
    if raw then
      left_ms = delete_free_record()
    end
    if not left_ms then
      return false
    end

    record.ends = now
    local life_ms = write_share(record, '')
    if not life_ms then
      return false
    end

    redis.call('PEXPIRE', key, string.format('%.0f', math.max(life_ms, left_ms)))
    return true
  end

  return join_first()
end

-- The reply to GET: a string, false for an absent key, or an error table. It is nil without a GET.
local stored_string
-- A hash's record and queue bounds, and the token's queue entry and share. It is nil without a record.
local stored_fields

-- Reads the key into `stored_fields` if it is a hash, and otherwise into `stored_string`. A command
-- for the wrong type costs as much as two others, so the client's hint decides which comes first.
local function read_key(key, token, queue_options)
  local HINT = 27
  local expects_hash = string.sub(queue_options, HINT, HINT) == '2'

  if not expects_hash then
    stored_string = redis.pcall('GET', key)
    local is_other_type = type(stored_string) == 'table' and string.find(stored_string.err, '^WRONGTYPE')
    if not is_other_type then
      return
    end
  end

  local fields = redis.pcall('HMGET', key, 'r', 'q', 'i' .. token, 's' .. token)
  if fields[1] then
    stored_fields = fields
  elseif expects_hash then
    stored_string = redis.pcall('GET', key)
  end
end

local function try_fast_join(key)
  local token, _, _, _, queue_options, _, encoded_mode = unpack(ARGV)
  read_key(key, token, queue_options)
  local raw = stored_string

  if stored_fields then
    -- A token that has a share is resending its request.
    local record, queue, _, own_share = unpack(stored_fields)
    if queue or own_share then
      return false
    end
    raw = record
  end

  -- 'fl2mh' starts the record of an exclusive holder.
  local is_error = type(raw) == 'table'
  if is_error or raw and string.find(raw, '^fl2mh') then
    return false
  end

  local mode = decode_mode(encoded_mode)
  if not mode or raw and looks_full(raw, mode) then
    return false
  end
  return fast_join(key, raw, stored_fields ~= nil, mode)
end

if #KEYS == 1 and try_fast_join(KEYS[1]) then
  local GRANTED, NO_WAITERS = 'g1', '00000000'
  local fencing_token = now
  wrote = true

  -- A share reserves no range, so its first and last fencing tokens are the same.
  return now .. GRANTED .. fencing_token .. fencing_token .. NO_WAITERS
end

