-- Stores what was read, if the token of its miss still stands and no mark does. KEYS: the instance's key, the value, the token, the marks.
-- ARGV: instance, token, milliseconds to live, what was read. Gives 1, 0 where it is refused, -1 in another instance.
if redis.call('GET', KEYS[1]) ~= ARGV[1] then
  return -1
end
if redis.call('GET', KEYS[3]) ~= ARGV[2] or redis.call('EXISTS', KEYS[4]) == 1 then
  return 0
end
redis.call('SET', KEYS[2], ARGV[4], 'PX', ARGV[3])
redis.call('DEL', KEYS[3])
return 1
