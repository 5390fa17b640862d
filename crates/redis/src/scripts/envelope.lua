-- Ends every script, whose body is `main`. See envelope.rs.
local tag = table.remove(ARGV)
if not tag then
  -- The handshake is checking whether the script is cached.
  return 1
end
local result = main()
local kind = type(result)
if kind == 'table' and result.err then
  return result
end
if not wrote and string.sub(tag, 1, 1) == '?' then
  -- INFO is optional. Asking first keeps a denial out of the ACL log.
  local exists, allowed = pcall(redis.acl_check_cmd, 'INFO')
  local info = exists and allowed and redis.pcall('INFO', 'replication')
  if type(info) == 'string' and string.find(info, '\nrole:slave', 1, true) then
    return redis.error_reply('READONLY The server has become a replica.')
  end
end
-- The server converts a string to a reply much faster than a table.
return kind == 'string' and tag .. result or {tag, result or false}
