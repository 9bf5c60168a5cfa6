-- As in reclaim.sql, coalesce keeps the planner from using the index on expires_at.
DELETE FROM kv USING unnest($1::text[], $2::bigint[]) AS due (key, revision)
WHERE kv.key = ANY($1) AND kv.key = due.key AND kv.revision = due.revision AND kv.value IS NULL AND coalesce(kv.expires_at <= $3, false)
