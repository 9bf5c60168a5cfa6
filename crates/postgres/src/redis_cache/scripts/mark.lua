-- Runs before a write. Deletes the cached values and fill tokens of its keys, and sets its
-- invalidation marker. KEYS: the instance key, then the value, token and markers of each key. ARGV:
-- instance, marker, TTL in ms, deadline in ms of Redis time. Returns 1 on success, 0 after the
-- deadline, and -1 if the Redis instance has changed. The deletion comes first, because Redis lets
-- a script exceed the memory limit after its first write.
if redis.call('GET', KEYS[1]) ~= ARGV[1] then
  return -1
end
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if now > tonumber(ARGV[4]) then
  return 0
end
local ttl = tonumber(ARGV[3])
for at = 2, #KEYS, 3 do
  local marks = KEYS[at + 2]
  redis.call('DEL', KEYS[at], KEYS[at + 1])
  redis.call('ZREMRANGEBYSCORE', marks, '-inf', now)
  redis.call('ZADD', marks, now + ttl, ARGV[2])
  redis.call('PEXPIRE', marks, ttl)
end
return 1
