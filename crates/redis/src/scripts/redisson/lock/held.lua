-- held (redisson lock): what renew, shorten and exchange_token begin with. Not a script of its own.

-- Whether a token holds KEYS[first..first+count-1]: the holds that are keys of ours follow them. A
-- token of its own is the field `own`, one of an owner is a hold whose value is the field.
-- Why it does not: 'a' nothing there, 't' somebody else, 'f' and the type of what is no hash, 'e' and
-- an error; nothing when it does, and then the owner by the index of each key, or false.
-- A hold that has ended is 'a' while its owner has the lock. `indexes` is the position in KEYS of the
-- first name's index, and `known_owner` is optional. Requires holds.lua.
local function why_not_held(first, count, own, indexes, known_owner)
  local why, owners = nil, {}
  for i = first, first + count - 1 do
    local hold = redis.pcall('GET', KEYS[i + count])
    if type(hold) == 'table' then
      return 'e' .. hold.err
    end
    local owner = hold
    local holds = redis.pcall('HGET', KEYS[i], owner or own)
    if type(holds) == 'table' then
      if string.sub(holds.err, 1, 9) ~= 'WRONGTYPE' then
        return 'e' .. holds.err
      end
      return 'f' .. (redis.pcall('TYPE', KEYS[i]).ok or '')
    end
    if not holds then
      local exists = redis.call('EXISTS', KEYS[i]) == 1
      if exists and not is_lock(KEYS[i], 'HGETALL') then
        return 'fhash'
      end
      local is_taken = exists and not has_same_owner(KEYS[i], KEYS[i + count], KEYS[indexes + i - first], known_owner)
      why = why or (is_taken and 't' or 'a')
    end
    owners[i] = owner
  end
  return why, owners
end

