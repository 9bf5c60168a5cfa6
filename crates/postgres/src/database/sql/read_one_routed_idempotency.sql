-- Both routes belong to one shard, so Citus asks only that shard's worker.
SELECT key, record, route FROM kv_requests WHERE key = $1 AND route IN ($2, $3)
