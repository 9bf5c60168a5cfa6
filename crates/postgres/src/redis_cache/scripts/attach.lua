-- Returns the identity of this Redis instance, which consists of its run ID and a random part that
-- is lost together with its data. KEYS: the instance key. ARGV: run ID, new random part.
local run = ARGV[1] .. ':'
local instance = redis.call('GET', KEYS[1])
if not instance or string.sub(instance, 1, #run) ~= run then
  instance = run .. ARGV[2]
end
-- Redis enforces its memory limit only before the first write of a script.
redis.call('DEL', KEYS[1])
redis.call('SET', KEYS[1], instance)
return instance
