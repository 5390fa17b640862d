-- hand_back: gives back a name that nobody waits for. What release nearly always comes to. Not a script
-- of its own: it begins with clock.lua.

local clock = now + 0

-- Whether it is all in what was read: no error, nothing that is reserved, no memory of a crowd.
local function is_plain(raw)
  if not raw then
    return true
  end
  local state = not raw.err and string.byte(raw, 5)
  return state and state ~= 114 and (state ~= 102 or #raw <= 54)
end

-- `raw` is what is at the key, `retain` that of release.lua, as is the letter that is returned.
local function hand_back(key, raw, token, retain)
  if not raw then
    return 'x'
  end
  local sub = string.sub
  local head = sub(raw, 1, 5)
  local is_last = string.find(raw, token, 6, true) == 6
  if is_last and head == 'fl2mh' and #raw >= 111 then
    if sub(raw, 71, 86) + sub(raw, 87, 94) * 1000 <= clock then
      -- It is free for everybody already, and a re-sent release must hear the same again.
      return 'x'
    end
    local fence = sub(raw, 39, 54)
    if retain == '0' and fence < now then
      redis.call('DEL', key)
      wrote = true
      return 'h'
    end
    -- The key outlives `retain`, and the instant that equals its fencing token.
    local life = retain
    if fence >= now then
      local ahead = math.ceil((fence - now) / 1000) + 1
      if ahead > tonumber(life) then
        life = string.format('%.0f', ahead)
      end
    end
    local free = 'fl2mf' .. sub(raw, 6, 54)
    local done = redis.pcall('SET', key, free, 'PX', life)
    if done.err then
      -- Full memory refuses a SET, but not a PEXPIRE, nor any write that follows one.
      redis.call('PEXPIRE', key, life)
      redis.call('SET', key, free, 'PX', life)
    end
    wrote = true
    return 'h'
  end
  -- Its own last release; anything else was granted, or put there, since.
  local is_free = sub(head, 1, 3) == 'fl2' and sub(head, 5) == 'f' and #raw >= 54
  return is_last and is_free and 'h' or 't'
end

