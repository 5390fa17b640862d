-- Reads and encodes a read lock or semaphore that has no queue, for fast_join.lua and
-- fast_leave.lua. A fragment that follows clock.lua. It writes nothing.
--
-- crowd.lua describes the formats, and shares.lua the invariants of the summary. The functions that
-- decode or measure return nil for anything unusual, which leaves the request to that general code.
--
-- Times and fencing tokens stay strings of 16 digits. They compare as their numbers do, and
-- converting them would cost more than the rest of the decoding.
--
-- luacheck: ignore load_fast_shares
-- luacheck: read globals now redis

-- Lua creates functions anew in each call of a script, so only a call that needs them pays for these.
local function load_fast_shares()
  local fast = {
    TOKEN_BYTES = 32,
    -- A lock with at most this many shares has no summary.
    FEW_SHARES = 8,
    MAX_SPENT = 32,
  }

  -- Returns whether the user may certainly run a command. Redis does not roll a script back, so the
  -- fast paths ask before their first write.
  function fast.may_run(...)
    local is_known, is_allowed = pcall(redis.acl_check_cmd, ...)
    return is_known and is_allowed
  end

  -- Decodes the record of a read lock or semaphore, whether it is free or shared.
  function fast.decode_record(raw)
    local KIND, STATE, USED, EARLIEST_END, REVOKED, UNATTENDED, HAS_SUMMARY = 4, 5, 6, 13, 29, 33, 37
    local FENCE, COUNT, LIMIT, ENDS, OWNER_LENGTH, SPENT_COUNT, SPENT = 39, 55, 63, 73, 89, 91, 93
    local sub = string.sub

    local _, last_digit = string.find(raw, '^fl2[ms][sf]%d+')
    if not last_digit or last_digit < SPENT - 1 then
      return nil
    end

    local record = {
      kind = sub(raw, KIND, KIND),
      fencing_token = sub(raw, FENCE, COUNT - 1),
      count = sub(raw, COUNT, LIMIT - 1) + 0,
      limit = sub(raw, LIMIT, ENDS - 1),
      ends = sub(raw, ENDS, OWNER_LENGTH - 1),
      spent_count = sub(raw, SPENT_COUNT, SPENT - 1) + 0,
      -- The spent tokens take up to a kilobyte, so they are copied from here only when encoding.
      raw = raw,
    }

    -- Only a re-entrant lock has an owner, which follows the spent tokens.
    local has_owner = sub(raw, OWNER_LENGTH, SPENT_COUNT - 1) ~= '00'
    local length = SPENT - 1 + record.spent_count * fast.TOKEN_BYTES
    if has_owner or #raw ~= length or record.spent_count > fast.MAX_SPENT then
      return nil
    end

    local is_shared = sub(raw, STATE, STATE) == 's'
    if is_shared ~= (record.count > 0) then
      return nil
    end

    -- A fencing token that is not behind the clock changes the next one, and the key's expiry.
    if record.fencing_token >= now then
      return nil
    end

    if is_shared and record.ends <= now then
      return nil
    end

    if record.count <= fast.FEW_SHARES then
      return record
    end

    local summary = {
      used = sub(raw, USED, EARLIEST_END - 1) + 0,
      earliest_end = sub(raw, EARLIEST_END, REVOKED - 1),
      revoked = sub(raw, REVOKED, UNATTENDED - 1) + 0,
      unattended = sub(raw, UNATTENDED, HAS_SUMMARY - 1) + 0,
    }

    local has_summary = sub(raw, HAS_SUMMARY, HAS_SUMMARY) == '1'
    if not has_summary or summary.earliest_end <= now or summary.used < record.count then
      return nil
    end

    record.summary = summary
    return record
  end

  -- Encodes a record. The token `released`, if any, becomes its newest spent token.
  function fast.encode_record(record, released)
    local SPENT = 93
    local NO_OWNER = '00'

    local summary = '00000000000000000000000000000000'
    if record.count > fast.FEW_SHARES then
      local totals = record.summary
      -- A stored count may have missed a change of a share's marks.
      local unattended = math.max(0, math.min(totals.unattended, record.count))
      summary = string.format('%07d%s%04d%04d1', totals.used, totals.earliest_end, totals.revoked, unattended)
    end

    local spent_count = record.spent_count
    if released then
      spent_count = math.min(spent_count + 1, fast.MAX_SPENT)
    end
    local newest = released or ''
    local older = string.sub(record.raw, SPENT, SPENT - 1 + spent_count * fast.TOKEN_BYTES - #newest)

    local state = record.count > 0 and 's' or 'f'
    return 'fl2' .. record.kind .. state .. summary .. '0' .. record.fencing_token
      .. string.format('%08d%s%s%s%02d', record.count, record.limit, record.ends, NO_OWNER, spent_count)
      .. newest .. older
  end

  -- Decodes a share, unless it is absent, invalid or expired.
  function fast.decode_live_share(raw)
    local ENDS, FENCE, WEIGHT, LISTENER, MARKS = 1, 17, 33, 43, 59
    local sub, find = string.sub, string.find

    if not raw or not find(raw, '^[0-3]', MARKS) then
      return nil
    end

    local _, last_digit = find(raw, '^%d*')
    local _, last_hex_digit = find(raw, '^%x*', LISTENER)
    if last_digit < LISTENER - 1 or last_hex_digit < MARKS - 1 then
      return nil
    end

    local ends = sub(raw, ENDS, FENCE - 1)
    if ends <= now then
      return nil
    end

    return { ends = ends, weight = sub(raw, WEIGHT, LISTENER - 1) + 0, marks = sub(raw, MARKS, MARKS) }
  end

  -- Returns whether the hash and its token list have as many shares as the record says.
  function fast.is_complete(key, record, tokens)
    if not tokens or #tokens ~= record.count * fast.TOKEN_BYTES then
      return false
    end

    -- Besides its shares, the hash has only the record and the token list.
    return redis.call('HLEN', key) == record.count + 2
  end

  -- Reads the shares of concatenated `tokens`, and returns their latest end and total weight.
  function fast.measure_shares(key, tokens)
    local fields = {}
    local is_listed = {}
    for from = 1, #tokens, fast.TOKEN_BYTES do
      local field = 's' .. string.sub(tokens, from, from + fast.TOKEN_BYTES - 1)
      -- A token that is listed twice would hide another share's weight.
      if is_listed[field] then
        return nil
      end

      is_listed[field] = true
      fields[#fields + 1] = field
    end

    local latest_end = now
    local used = 0
    for _, raw in ipairs(redis.call('HMGET', key, unpack(fields))) do
      local share = fast.decode_live_share(raw)
      if not share then
        return nil
      end

      used = used + share.weight
      if share.ends > latest_end then
        latest_end = share.ends
      end
    end
    return latest_end, used
  end

  return fast
end

