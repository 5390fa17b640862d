-- at_once (plain): what a release of names that nobody is told of begins with: one name, still ours, and
-- nothing else to do. The rest of the script is not even made then. Not a script of its own.

if not KEYS[2] and string.byte(ARGV[1]) ~= 61 and redis.pcall('GET', KEYS[1]) == ARGV[1] then
  redis.call('DEL', KEYS[1])
  wrote = true
  return 'h'
end

