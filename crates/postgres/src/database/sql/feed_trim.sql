-- Deletes the oldest commits from position $1 on. A cursor needs the row of the last commit that it
-- has read, so a commit is deleted only when its successor exceeds the age $2 or the size $3. One
-- statement deletes at most $4 commits and about $5 bytes.
WITH oldest AS (
    SELECT position, total_bytes - first_value(total_bytes) OVER w AS bytes_before,
        lead(stamp) OVER w < (extract(epoch FROM statement_timestamp()) * 1000000)::bigint - $2::bigint
            OR lead(total_bytes) OVER w < (SELECT total_bytes FROM kv_commits ORDER BY position DESC LIMIT 1) - $3::bigint
            AS is_obsolete
    FROM (SELECT * FROM kv_commits WHERE position >= $1 ORDER BY position LIMIT $4::bigint + 1) AS commits
    WINDOW w AS (ORDER BY position)
), first_kept AS (
    SELECT * FROM oldest WHERE is_obsolete IS NOT TRUE OR bytes_before > $5::bigint ORDER BY position LIMIT 1
), commits AS (
    DELETE FROM kv_commits WHERE position >= $1 AND position < (SELECT position FROM first_kept) RETURNING xid
), changes AS (
    DELETE FROM kv_changes WHERE xid = ANY (ARRAY(SELECT xid FROM commits))
)
SELECT position, coalesce(is_obsolete, position - (SELECT min(position) FROM oldest) = $4) FROM first_kept
