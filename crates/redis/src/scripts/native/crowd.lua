-- The stored format of a shared lock. A fragment that follows record.lua and precedes shares.lua.
-- The rules are those of core/src/rules/sharing.rs and share.rs.
--
-- The key is a hash. Besides the queue (line.lua), it has these fields:
--   r         the record: 'fl2', kind(1), state(1), summary(32), '0', highest fencing token(16),
--             number of shares(8), limit(10), end(16), owner length(2), number of spent tokens(2),
--             the spent tokens from newest to oldest, owner
--   m         the roster: the tokens of all shares
--   s<token>  a share: end(16), fencing token(16), weight(10), listener(16), marks(1), metadata
-- The kind is 'm' lock, 's' semaphore, 'l' latch or 'b' barrier, and the state is 's' shared or
-- 'f' free. The marks are those of acquire.lua. An absent number is all zeros.
--
-- The summary is total weight(7), earliest end(16), revoked shares(4), unattended shares(4), '1',
-- or all zeros. shares.lua says when it can be trusted.
--
-- An expired share stays until a script reads all shares and then writes. Once none is left, the
-- record is free and starts like any other free record, so an exclusive acquire can replace it.
--
-- A mode is letter(1), weight(10), limit(10), owner length(2), owner. The letter is 's' reader,
-- 'o' re-entrant hold, 'p' permits, 'c' latch step, 'e' latch waiter or 'm' barrier party.
--
-- luacheck: globals make_crowds
-- luacheck: read globals clock find format none spans sub

make_crowds = function()
  local TOKEN_BYTES, MAX_SPENT = 32, 32
  local NO_TOKEN = none .. none
  local KIND_OF_MODE = { s = 'm', o = 'm', p = 's', c = 'l', e = 'l', m = 'b' }
  local crowds = { nobody = NO_TOKEN, TOKEN_BYTES = TOKEN_BYTES }

  -- A lock with at most this many shares has no summary, because reading them all is cheap.
  local FEW_SHARES = 8
  crowds.FEW_SHARES = FEW_SHARES

  -- Returns the position of a token in concatenated tokens, or nil.
  function crowds.position(tokens, token)
    if sub(tokens, -TOKEN_BYTES) == token then
      return #tokens - TOKEN_BYTES + 1
    end
    local at = find(tokens, token, 1, true)
    while at and at % TOKEN_BYTES ~= 1 do
      at = find(tokens, token, at + 1, true)
    end
    return at
  end

  -- Returns a set of holders without shares. `gone` lists the hash fields to delete.
  function crowds.empty(limit, gone)
    return { count = 0, used = 0, revoked = 0, unattended = 0, limit = limit, spent = '',
      shares = {}, by = {}, gone = gone }
  end

  function crowds.is_spent(record, token)
    return crowds.position(record.crowd.spent, token) ~= nil
  end

  -- Records that a token was released.
  function crowds.spend(crowd, token)
    crowd.spent = token .. sub(crowd.spent, 1, (MAX_SPENT - 1) * TOKEN_BYTES)
  end

  -- Decodes the mode at `from`. Returns it and the position after it, or nil if it is invalid.
  function crowds.mode(text, from)
    local WEIGHT, LIMIT, OWNER_LENGTH, OWNER = from + 1, from + 11, from + 21, from + 23
    local letter = sub(text, from, from)
    local kind = KIND_OF_MODE[letter]
    if not kind or not spans(text, '^%d+', WEIGHT, OWNER - 1) then
      return nil
    end
    local after = OWNER + sub(text, OWNER_LENGTH, OWNER - 1)
    if #text < after - 1 or (letter == 'o') ~= (after > OWNER) then
      return nil
    end
    return { letter = letter, kind = kind, weight = sub(text, WEIGHT, LIMIT - 1) + 0,
      limit = kind ~= 'm' and sub(text, LIMIT, OWNER_LENGTH - 1) + 0 or nil,
      owner = after > OWNER and sub(text, OWNER, after - 1) or nil }, after
  end

  -- Decodes a record, or returns nil if it is invalid. `crowd.first` is set if it has a summary.
  function crowds.parse(raw)
    local KIND, STATE, USED, FIRST, REVOKED, UNATTENDED, HAS_SUMMARY = 4, 5, 6, 13, 29, 33, 37
    local FENCE, COUNT, LIMIT, ENDS, OWNER_LENGTH, SPENT_COUNT, SPENT = 39, 55, 63, 73, 89, 91, 93
    local is_decimal = spans(raw, '^%d+', USED, SPENT - 1)
    -- Every version accepts hexadecimal digits in place of the summary.
    if not is_decimal
      and not (spans(raw, '^%x+', USED, HAS_SUMMARY) and spans(raw, '^%d+', HAS_SUMMARY + 1, SPENT - 1))
    then
      return nil
    end
    local kind, state = sub(raw, KIND, KIND), sub(raw, STATE, STATE)
    local count, spent_count = sub(raw, COUNT, LIMIT - 1) + 0, sub(raw, SPENT_COUNT, SPENT - 1) + 0
    local owner_at = SPENT + TOKEN_BYTES * spent_count
    if #raw ~= owner_at - 1 + sub(raw, OWNER_LENGTH, SPENT_COUNT - 1) or spent_count > MAX_SPENT
      or (state == 's') ~= (count > 0) then
      return nil
    end
    local crowd = crowds.empty(kind ~= 'm' and sub(raw, LIMIT, ENDS - 1) + 0 or nil, {})
    crowd.count, crowd.spent = count, sub(raw, SPENT, owner_at - 1)
    crowd.owner = #raw >= owner_at and sub(raw, owner_at) or nil
    if is_decimal and count > FEW_SHARES and sub(raw, HAS_SUMMARY, HAS_SUMMARY) == '1' then
      crowd.used, crowd.first = sub(raw, USED, FIRST - 1) + 0, sub(raw, FIRST, REVOKED - 1) + 0
      crowd.revoked = sub(raw, REVOKED, UNATTENDED - 1) + 0
      crowd.unattended = sub(raw, UNATTENDED, HAS_SUMMARY - 1) + 0
    end
    local ends = sub(raw, ENDS, OWNER_LENGTH - 1) + 0
    return { raw = raw, kind = kind, state = state, token = NO_TOKEN, flag = '0',
      fence = sub(raw, FENCE, COUNT - 1), first = none, listener = none, marks = '0', metadata = '',
      ends = ends, live = state == 's' and ends > clock, free = state == 'f', crowd = crowd }
  end

  local function encode_summary(record)
    local MAX_COUNT, MAX_WEIGHT = 9999, 9999999
    local crowd = record.crowd
    -- Every step rewrites all the shares of a latch, so a summary would save nothing.
    if not crowd.first or record.kind == 'l' or crowd.count <= FEW_SHARES or crowd.count > MAX_COUNT
      or crowd.used > MAX_WEIGHT then
      return NO_TOKEN
    end
    -- A stored count may have missed a change of a share's marks.
    local unattended = math.max(0, math.min(crowd.unattended, crowd.count))
    return format('%07d%016.0f%04d%04d1', crowd.used, crowd.first, crowd.revoked, unattended)
  end

  -- Encodes a record.
  function crowds.written(record)
    local crowd, owner = record.crowd, record.crowd.owner or ''
    local is_shared = crowd.count > 0
    return 'fl2' .. record.kind .. (is_shared and 's' or 'f') .. encode_summary(record) .. '0'
      .. record.fence .. format('%08d%010.0f%016.0f%02d%02d', crowd.count, crowd.limit or 0,
        is_shared and record.ends or 0, #owner, #crowd.spent / TOKEN_BYTES)
      .. crowd.spent .. owner
  end

  -- Decodes a share, or returns nil if it is absent or invalid.
  function crowds.parse_share(token, raw)
    local ENDS, FENCE, WEIGHT, LISTENER, MARKS, METADATA = 1, 17, 33, 43, 59, 60
    if not raw or not spans(raw, '^%d+', ENDS, LISTENER - 1)
      or not spans(raw, '^%x+', LISTENER, MARKS - 1) or not find(raw, '^[0-3]', MARKS) then
      return nil
    end
    return { token = token, ends = sub(raw, ENDS, FENCE - 1) + 0, fence = sub(raw, FENCE, WEIGHT - 1),
      weight = sub(raw, WEIGHT, LISTENER - 1) + 0, listener = sub(raw, LISTENER, MARKS - 1),
      marks = sub(raw, MARKS, MARKS), metadata = sub(raw, METADATA) }
  end

  function crowds.written_share(share)
    return format('%016.0f%s%010d', share.ends, share.fence, share.weight) .. share.listener
      .. share.marks .. share.metadata
  end

  -- Encodes an end as the lease of a reply, which starts then and has no length.
  function crowds.lease(record, ends)
    return format('%016.0f00000000', ends or record.ends)
  end

  return crowds
end

