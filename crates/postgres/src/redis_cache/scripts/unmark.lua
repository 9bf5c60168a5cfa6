-- After a write whose outcome is known: removes its mark, and once more what it removed before. KEYS: of each key its value, its token and
-- its marks. ARGV: a mark for each.
for at = 1, #KEYS, 3 do
  redis.call('DEL', KEYS[at], KEYS[at + 1])
  redis.call('ZREM', KEYS[at + 2], ARGV[(at + 2) / 3])
end
return 1
