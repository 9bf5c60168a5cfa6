-- Imitates the commands that BullMQ's two scripts run for one job, without a Node.js client.
-- A call adds a job if the queue is short. Otherwise it finishes one job and starts the next, so
-- each job takes two calls. As in BullMQ, the keys of a job are not declared.
local wait, active, completed, delayed, stalled, marker, events, meta, counter = unpack(KEYS)
local data, now = ARGV[1], ARGV[2]
local WAITING, ACTIVE, EVENTS = 200, 50, 10000

local function emit(event, id)
  redis.call('XADD', events, 'MAXLEN', '~', EVENTS, '*', 'event', event, 'jobId', id)
end

redis.call('HGET', meta, 'opts.maxLenEvents')
redis.call('HMGET', meta, 'paused', 'concurrency')
if redis.call('LLEN', wait) < WAITING then
  local id = redis.call('INCR', counter)
  redis.call('HSET', 'job:' .. id, 'name', 'job', 'data', data, 'opts', '{"attempts":0}',
    'timestamp', now, 'delay', 0, 'priority', 0)
  emit('added', id)
  redis.call('LPUSH', wait, id)
  redis.call('ZADD', marker, 0, '0')
  emit('waiting', id)
  return id
end

local id = redis.call('LINDEX', active, ACTIVE - 1)
if id then
  local job = 'job:' .. id
  redis.call('EXISTS', job)
  redis.call('GET', job .. ':lock')
  redis.call('DEL', job .. ':lock')
  redis.call('SREM', stalled, id)
  redis.call('SCARD', job .. ':dependencies')
  redis.call('HMGET', job, 'parentKey', 'parent')
  redis.call('LREM', active, -1, id)
  redis.call('HINCRBY', job, 'atm', 1)
  redis.call('ZADD', completed, id, id)
  redis.call('HSET', job, 'returnvalue', 'null', 'finishedOn', now)
  emit('completed', id)
end

redis.call('ZRANGEBYSCORE', delayed, 0, now, 'LIMIT', 0, 1000)
id = redis.call('RPOPLPUSH', wait, active)
local job = 'job:' .. id
redis.call('SET', job .. ':lock', 'token', 'PX', 30000)
emit('active', id)
redis.call('HSET', job, 'processedOn', now)
redis.call('HINCRBY', job, 'ats', 1)
return redis.call('HGETALL', job)
