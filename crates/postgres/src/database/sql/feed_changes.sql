-- Returns whole commits until the limit is reached. OFFSET 0 keeps the subquery a nested loop, so
-- that the commits after the limit are not read.
SELECT key, kind <> 'p', version, revision, created_at, updated_at, expires_at, value_len, media_type,
    kind = 'e', position, CASE WHEN key ^@ ANY ($6::text[]) THEN value END
FROM kv_commits AS commits CROSS JOIN LATERAL (
    SELECT * FROM kv_changes
    WHERE xid = commits.xid AND starts_with(key, $3) AND (position - 1 > $1 OR revision > $4)
    OFFSET 0
) AS changes
WHERE position > $1 AND position <= $2
ORDER BY position FETCH FIRST ($5::bigint) ROWS WITH TIES
