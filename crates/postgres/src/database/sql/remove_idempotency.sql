-- The second condition uses coalesce, so that the planner cannot read all old records from their index.
DELETE FROM kv_requests
WHERE key = ANY(ARRAY(SELECT key FROM kv_requests WHERE stamp <= $1 ORDER BY stamp LIMIT $2)) AND coalesce(stamp <= $1, false)
