-- Without statistics PostgreSQL takes two plain bounds for a narrow range, and reads and sorts all of it for each page. It does not pair
-- a row comparison with the lower bound, so it walks the index and stops at the limit.
SELECT key, value IS NULL, version, revision, created_at, updated_at, expires_at, value_len, media_type,
    CASE WHEN expires_at IS NULL THEN 0 ELSE (extract(epoch FROM clock_timestamp()) * 1000000)::bigint END,
    CASE WHEN value_len <= $4 THEN value END
FROM kv WHERE key >= $1 AND (key, 0) < ($2, 0)
ORDER BY key ASC LIMIT $3
