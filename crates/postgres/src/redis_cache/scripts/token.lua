-- Grants a fill token after a cache miss, unless the key has an invalidation marker or another
-- reader holds the token. KEYS: the instance key, the token, the markers. ARGV: instance, token,
-- TTL in ms. Returns 1 if granted, 0 if not, and -1 if the Redis instance has changed.
if redis.call('GET', KEYS[1]) ~= ARGV[1] then
  return -1
end
if redis.call('EXISTS', KEYS[3]) == 1 then
  local time = redis.call('TIME')
  redis.call('ZREMRANGEBYSCORE', KEYS[3], '-inf', time[1] * 1000 + math.floor(time[2] / 1000))
  if redis.call('EXISTS', KEYS[3]) == 1 then
    return 0
  end
end
if redis.call('SET', KEYS[2], ARGV[2], 'NX', 'PX', ARGV[3]) then
  return 1
end
return 0
