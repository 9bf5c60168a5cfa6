-- Runs after a write whose outcome is known. Removes the invalidation marker of the write, and
-- deletes the cached values and fill tokens again. KEYS: the value, token and markers of each key.
-- ARGV: one marker for each key.
for at = 1, #KEYS, 3 do
  redis.call('DEL', KEYS[at], KEYS[at + 1])
  redis.call('ZREM', KEYS[at + 2], ARGV[(at + 2) / 3])
end
return 1
