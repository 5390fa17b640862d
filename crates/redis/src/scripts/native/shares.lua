-- Reads and edits the shares of a lock. A fragment that follows crowd.lua. It writes nothing.
--
-- With a summary, a script reads only the caller's share and the two newest. It relies on these
-- invariants, and reads all shares once the summary's earliest end has passed:
--   1. The summary's weight is the sum over the roster.
--   2. No share ends before the summary's earliest end. Until then, all shares are live.
--   3. The roster is sorted by fencing token.
--   4. Some share ends at or after the record's end, which may be earlier than the last share's.
--
-- A stored record may have zeros in place of the summary. No lock is freed without reading all shares.
--
-- Fields of `record.crowd`:
--   count, used, revoked, unattended, first  totals over all shares
--   shares, by  the shares read or added, as a list and by token; `by` is false for an absent one
--   key         set while only some shares have been read
--   roster      with a summary: the tokens, as head .. tail .. added
--   outdated    set if all shares were read because the summary was missing or had expired
--
-- luacheck: globals make_crowds
-- luacheck: read globals clock format none read_line redis spans sub waiting

local make_format = make_crowds
make_crowds = function()
  local crowds = make_format()
  local TOKEN_BYTES, parse_share = crowds.TOKEN_BYTES, crowds.parse_share

  -- Adds a share to the totals, or subtracts it if `sign` is -1.
  local function tally(crowd, share, sign)
    local marks = share.marks
    crowd.count, crowd.used = crowd.count + sign, crowd.used + sign * share.weight
    if marks == '1' or marks == '3' then
      crowd.revoked = crowd.revoked + sign
    end
    if marks == '2' or marks == '3' then
      crowd.unattended = crowd.unattended + sign
    end
  end

  -- Returns the latest end of the known shares, or `ends` if that is later.
  function crowds.latest_end(record, ends)
    for _, share in ipairs(record.crowd.shares) do
      ends = share.ends > ends and share.ends or ends
    end
    return ends
  end

  -- Recomputes the totals and state of a record whose shares are all known.
  local function measure(record)
    local crowd = record.crowd
    crowd.count, crowd.used, crowd.revoked, crowd.unattended, crowd.first = 0, 0, 0, 0, nil
    for _, share in ipairs(crowd.shares) do
      tally(crowd, share, 1)
      crowd.first = crowd.first and crowd.first < share.ends and crowd.first or share.ends
    end
    if crowd.count > 0 then
      record.state, record.live, record.free = 's', true, false
      record.ends = crowds.latest_end(record, 0)
    elseif record.state == 's' then
      record.state, record.live, record.free, crowd.owner = 'f', false, true, nil
      record.ends = math.min(record.ends, clock)
    end
  end
  crowds.measure = measure

  -- Reads all shares and discards the expired ones. Returns false if they are invalid.
  local function read_all(key, record)
    local FIELDS_PER_CALL = 500
    local crowd = record.crowd
    local roster = redis.call('HMGET', key, 'm')[1]
    if not roster or #roster ~= TOKEN_BYTES * crowd.count or not spans(roster, '^%x+', 1, #roster) then
      return false
    end
    for from = 1, crowd.count, FIELDS_PER_CALL do
      local tokens, fields = {}, {}
      for i = 1, math.min(FIELDS_PER_CALL, crowd.count - from + 1) do
        local last = TOKEN_BYTES * (from + i - 1)
        tokens[i] = sub(roster, last - TOKEN_BYTES + 1, last)
        fields[i] = 's' .. tokens[i]
      end
      for i, raw in ipairs(redis.call('HMGET', key, unpack(fields))) do
        local share = parse_share(tokens[i], raw)
        if not share or crowd.by[share.token] then
          return false
        elseif share.ends > clock then
          crowd.shares[#crowd.shares + 1], crowd.by[share.token] = share, share
        else
          crowd.gone[#crowd.gone + 1] = fields[i]
        end
      end
    end
    if #crowd.shares == 0 then
      crowd.gone[#crowd.gone + 1] = 'm'
    end
    measure(record)
    return true
  end

  -- Reads the caller's share and the two newest, of which one remains if the caller releases.
  -- Returns false if the summary cannot be used.
  local function read_newest(key, record, token)
    local crowd = record.crowd
    if not (record.live and crowd.first and crowd.first > clock and crowd.used >= crowd.count) then
      return false
    end
    local found = redis.call('HMGET', key, 'm', 's' .. token)
    local roster, own = found[1], found[2]
    if not roster or #roster ~= TOKEN_BYTES * crowd.count then
      return false
    end
    local older, newer = sub(roster, -2 * TOKEN_BYTES, -TOKEN_BYTES - 1), sub(roster, -TOKEN_BYTES)
    found = redis.call('HMGET', key, 's' .. older, 's' .. newer)
    local shares = { parse_share(older, found[1]) or false, parse_share(newer, found[2]) or false }
    if own and token ~= older and token ~= newer then
      shares[3] = crowds.position(roster, token) and parse_share(token, own) or false
    end
    local by = { [token] = false }
    for _, share in ipairs(shares) do
      if not share or share.ends <= clock then
        return false
      end
      by[share.token] = share
    end
    crowd.key, crowd.shares, crowd.by = key, shares, by
    crowd.roster = { head = roster, tail = '', added = {} }
    return true
  end

  -- Reads the share of a token into a partly read record. Returns false if it is invalid.
  local function read_one(crowd, token)
    local raw = redis.call('HMGET', crowd.key, 's' .. token)[1]
    local share = parse_share(token, raw)
    crowd.shares[#crowd.shares + 1], crowd.by[token] = share, share or false
    return share or not raw
  end

  -- Reads as many shares as `depth` requires. Returns false if they are invalid.
  local function read_shares(key, record, token, depth)
    local crowd = record.crowd
    if record.kind == 'l' or not depth then
      return read_all(key, record)
    elseif depth == 'own' then
      crowd.key = key
      return read_one(crowd, token)
    elseif read_newest(key, record, token) then
      return true
    end
    crowd.outdated = crowd.count > crowds.FEW_SHARES
    local is_valid = read_all(key, record)
    -- Even a refused request stores the new summary, so that the next need not read all shares.
    record.changed = crowd.outdated and record.live
    return is_valid
  end

  -- Completes a shared record that was found in a hash. Returns what `look` in record.lua returns.
  -- `depth` is nil to read all shares, 'own' for that of the token, or 'summary' for enough to
  -- admit and remove holders.
  function crowds.look(key, record, token, bounds, queue_number, depth)
    local crowd = record.crowd
    local share_fields = crowd.count > 0 and crowd.count + 1 or 0
    if bounds then
      record.line = read_line(key, bounds, queue_number, share_fields)
      if not record.line then
        return { foreign = 'u' }
      end
      crowd.gone = record.line.gone
      record.line.crowded = crowd.count > 0 and record.raw
    elseif share_fields == 0 or redis.call('HLEN', key) ~= share_fields + 1 then
      return { foreign = 'u' }
    end
    local is_forgotten = not record.live and record.line and record.line.expiry * 1000 < clock
    if crowd.count > 0 and not read_shares(key, record, token, not is_forgotten and depth) then
      return { foreign = 'u' }
    elseif is_forgotten then
      return { raw = 'fl2mf' .. crowds.nobody .. '0' .. none, line = record.line, absent = true,
        state = 'f', token = '', flag = '0', fence = none, first = none, live = false, free = true,
        shape = 'hash' }
    end
    return record
  end

  -- Returns the live share of a token, or nil.
  local function share_of(record, token)
    local crowd = record.crowd
    if crowd.key and crowd.by[token] == nil then
      read_one(crowd, token)
    end
    local share = crowd.by[token]
    return share and share.ends > clock and share or nil
  end
  crowds.share_of = share_of

  function crowds.has(record, token)
    return share_of(record, token) ~= nil
  end

  -- Adds a share. In a partly read record, its fencing token must be the highest.
  function crowds.insert(record, share)
    local crowd, roster = record.crowd, record.crowd.roster
    share.changed = true
    crowd.shares[#crowd.shares + 1], crowd.by[share.token] = share, share
    tally(crowd, share, 1)
    if roster then
      roster.added[#roster.added + 1], roster.changed = share.token, true
    end
    crowd.first = crowd.first and crowd.first < share.ends and crowd.first or share.ends
    record.ends = record.live and record.ends > share.ends and record.ends or share.ends
    record.state, record.live, record.free = 's', true, false
  end

  -- Takes a share out of the roster and the totals, but leaves its field and the record's state.
  local function detach(record, share)
    local crowd, roster = record.crowd, record.crowd.roster
    for i, known in ipairs(crowd.shares) do
      if known == share then
        table.remove(crowd.shares, i)
        break
      end
    end
    crowd.by[share.token] = false
    tally(crowd, share, -1)
    if roster then
      local tokens = roster.head .. roster.tail .. table.concat(roster.added)
      local at = crowds.position(tokens, share.token)
      local head, tail = sub(tokens, 1, at - 1), sub(tokens, at + TOKEN_BYTES)
      if head == '' then
        -- Lua copies a string to prepend '', but not to append it.
        head, tail = tail, ''
      end
      crowd.roster = { head = head, tail = tail, added = {}, changed = true }
    end
  end

  -- Restores the record's end after a share that ended at `ends` was removed or shortened.
  local function lower_end(record, ends)
    if not record.crowd.key then
      measure(record)
    elseif ends >= record.ends then
      record.ends = crowds.latest_end(record, 0)
    end
  end

  -- Removes the share of a token, which must have one.
  function crowds.remove(record, token)
    local crowd, share = record.crowd, share_of(record, token)
    detach(record, share)
    crowd.gone[#crowd.gone + 1] = 's' .. token
    if crowd.count == 0 then
      crowd.gone[#crowd.gone + 1] = 'm'
    end
    lower_end(record, share.ends)
  end

  -- Sets the end and marks of a share.
  function crowds.amend(record, share, ends, marks)
    local crowd, before = record.crowd, share.ends
    tally(crowd, share, -1)
    share.ends, share.marks, share.changed = ends, marks, true
    tally(crowd, share, 1)
    if ends < before then
      crowd.first = math.min(crowd.first, ends)
      lower_end(record, before)
    end
    record.ends = math.max(record.ends, ends)
  end

  -- Gives a share the highest fencing token, and moves it to `token`.
  function crowds.promote(record, share, token, fence)
    local gone = record.crowd.gone
    detach(record, share)
    if token ~= share.token then
      gone[#gone + 1] = 's' .. share.token
    end
    share.token, share.fence, record.fence = token, fence, fence
    crowds.insert(record, share)
  end

  -- Orders shares by fencing token, then by token.
  local function is_before(one, other)
    return one.fence < other.fence or one.fence == other.fence and one.token < other.token
  end
  crowds.is_before = is_before

  -- Returns the roster to store, or nil if it is unchanged, and brings the totals up to date.
  function crowds.roster(record)
    local roster, shares = record.crowd.roster, record.crowd.shares
    if roster then
      return roster.changed and roster.head .. roster.tail .. table.concat(roster.added) or nil
    end
    measure(record)
    for i = 2, #shares do
      if shares[i].fence < shares[i - 1].fence then
        table.sort(shares, is_before)
        break
      end
    end
    local tokens = {}
    for i, share in ipairs(shares) do
      tokens[i] = share.token
    end
    return table.concat(tokens)
  end

  -- Returns a share with the highest fencing token.
  function crowds.latest(record)
    local latest
    for _, share in ipairs(record.crowd.shares) do
      latest = latest and is_before(share, latest) and latest or share
    end
    return latest
  end

  -- Describes the holders for a reply. This is <who> of record.lua for the latest share, with these
  -- fields before its metadata:
  --   kind(1), shares(8), used(10), limit(10), owner length(2), owner, number of others(2), and for
  --   each other share: token(32), end(16), fencing token(16), marks(1), metadata length(4), metadata
  -- `with_others` needs all shares. `ends` replaces the record's end, and `revoked` forces that mark.
  function crowds.who(record, with_others, ends, revoked)
    local MAX_OTHERS, MAX_USED, NO_LEASE = 15, 4294967295, '999999999999999999999999'
    local REVOKED, UNATTENDED, SHARED = 1, 2, 4
    local crowd, owner, others = record.crowd, record.crowd.owner or '', {}
    local latest = crowds.latest(record) or { fence = none, metadata = '' }
    if with_others then
      table.sort(crowd.shares, is_before)
      for i = crowd.count - 1, math.max(crowd.count - MAX_OTHERS, 1), -1 do
        local share = crowd.shares[i]
        others[#others + 1] = format('%s%016.0f%s%s%04d', share.token, share.ends, share.fence,
          share.marks, #share.metadata) .. share.metadata
      end
    end
    local marks = SHARED + ((revoked or crowd.revoked > 0) and REVOKED or 0)
      + (crowd.unattended >= crowd.count and UNATTENDED or 0)
    return format('%08d0', waiting(record)) .. latest.fence .. none
      .. (record.live and crowds.lease(record, ends) or NO_LEASE)
      .. format('%d%s%08d%010.0f%010.0f%02d', marks, record.kind, crowd.count,
        math.min(crowd.used, MAX_USED), crowd.limit or 0, #owner)
      .. owner .. format('%02d', #others) .. table.concat(others) .. latest.metadata
  end

  -- Returns the reply to a resent acquire whose token has a share, after the time, code and flag.
  function crowds.repeated(record, token, waiting_digits)
    local share = share_of(record, token)
    return share.fence .. share.fence .. waiting_digits .. crowds.lease(record, share.ends)
  end

  return crowds
end

