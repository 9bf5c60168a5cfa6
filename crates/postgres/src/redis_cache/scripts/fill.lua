-- Caches a value if its fill token is still valid and the key has no invalidation marker. KEYS: the
-- instance key, the value, the token, the markers. ARGV: instance, token, TTL in ms, value. Returns
-- 1 if cached, 0 if not, and -1 if the Redis instance has changed.
if redis.call('GET', KEYS[1]) ~= ARGV[1] then
  return -1
end
if redis.call('GET', KEYS[3]) ~= ARGV[2] or redis.call('EXISTS', KEYS[4]) == 1 then
  return 0
end
redis.call('SET', KEYS[2], ARGV[4], 'PX', ARGV[3])
redis.call('DEL', KEYS[3])
return 1
