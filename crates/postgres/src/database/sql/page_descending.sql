-- Without statistics, PostgreSQL assumes that two plain bounds select a narrow range, and it reads
-- and sorts the whole range for each page. It does not combine a row comparison with the lower
-- bound, so this form makes it scan the index and stop at the limit.
SELECT key, value IS NULL, version, revision, created_at, updated_at, expires_at, value_len, media_type,
    CASE WHEN expires_at IS NULL THEN 0 ELSE (extract(epoch FROM clock_timestamp()) * 1000000)::bigint END,
    CASE WHEN value_len <= $4 THEN value END
FROM kv WHERE key >= $1 AND (key, 0) < ($2, 0)
    -- Skip tombstones for $5 microseconds. After that, they count toward the limit and end the scan.
    AND (value IS NOT NULL OR clock_timestamp() > statement_timestamp() + $5::bigint * interval '1 microsecond')
ORDER BY key DESC LIMIT $3
