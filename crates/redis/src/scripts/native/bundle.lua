-- bundle: requests of several callers in one call, each about one name, in their order. Begins with
-- clock.lua, seize.lua and hand_back.lua. What one call of a script costs the server beside its work is
-- shared by all of them (DESIGN.md, "Why do requests travel in bundles").
--
-- KEYS  the key of each request; the same may come again
-- ARGV  for each request two characters, and then its arguments: 'a' (acquire), 'w' (acquire, or else wait
--       in line) or 'r' (release), and how many arguments follow. Those are the first of acquire.lua or
--       release.lua
--
-- Reply, a list: for each request what its own script answers, or 0: nothing was done for it, it has to
-- be asked alone. That is so wherever somebody waits, or would have to; then also for each later request
-- about the same name, so that their order stays.
--
-- Atomic: all of it, though nobody needs that. An error ends only the request that meets it, and those
-- behind it were not begun.

local replies = {}

local function answer()
  local keys, args, at = KEYS, ARGV, 1
  local pcall = redis.pcall
  -- The server looks whether its memory is full before the first write of a script, and then not again:
  -- so the first command is one that needs memory, and what it says counts for every acquire.
  local is_full, left
  for i = 1, #keys do
    local key, head, reply, taken = keys[i], args[at], nil, nil
    local count = head == 'r2' and 2 or head == 'w4' and 4 or string.byte(head, 2) - 48
    if left and left[key] then
      reply = nil
    elseif head == 'r2' then
      local raw
      if is_full == nil then
        -- Nearly always something is there, and this only reads it.
        taken = pcall('SET', key, '', 'NX', 'GET', 'PX', '1')
        raw = taken
        if not raw then
          pcall('DEL', key)
        end
      end
      if is_full ~= nil or raw and raw.err then
        raw = pcall('GET', key)
      end
      if is_plain(raw) then
        reply = now .. hand_back(key, raw, args[at + 1], args[at + 2])
      end
    elseif is_full then
      reply = nil
    elseif head == 'w4' then
      -- Who wants a place finds none here.
      reply, taken = seize(key, args[at + 1], args[at + 2], args[at + 3], args[at + 4], 'place')
    else
      local deadline, wish, reserve, floor, proposed, ahead_us
      if count > 3 then
        deadline = args[at + 4]
      end
      if count > 4 then
        wish = args[at + 5]
        reserve = string.sub(wish, 28, 31)
        reserve = reserve ~= '0000' and reserve
      end
      if count > 5 then
        floor, proposed, ahead_us = args[at + 6], args[at + 7], args[at + 8]
      end
      reply, taken = seize(key, args[at + 1], args[at + 2], args[at + 3], deadline, wish, reserve,
        floor, proposed, ahead_us)
    end
    if is_full == nil and (reply or taken) then
      if taken and taken.err and string.sub(taken.err, 1, 8) == 'READONLY' then
        -- A replica's data may be stale. The requests are resent alone, and fail there.
        return
      end
      is_full = taken and taken.err and string.sub(taken.err, 1, 3) == 'OOM' or false
    end
    if not reply then
      left = left or {}
      left[key] = true
    end
    replies[i] = reply or 0
    at = at + 1 + count
  end
end

pcall(answer)
for i = #replies + 1, #KEYS do
  replies[i] = 0
end
return replies
