-- Turns expired entries into tombstones and removes old tombstones. It skips locked rows, so
-- concurrent sweeps share the work and never wait for a writer. The conditions are repeated because
-- a ctid is not unique in a partitioned table. They use coalesce so that the planner cannot use the
-- partial index on expires_at. If the statistics show no expiring rows, it would scan that whole
-- index and compare each row with every ctid, while readers wait for the locks.
WITH due AS MATERIALIZED (
    SELECT ctid AS id, value IS NULL AS is_tombstone FROM kv
    WHERE expires_at BETWEEN $4 AND $1 ORDER BY expires_at LIMIT $2 FOR UPDATE SKIP LOCKED
), expired AS (
    UPDATE kv SET value = NULL, media_type = NULL, value_len = 0, version = 0, prior = revision, expires_at = $3
    WHERE ctid = ANY (ARRAY(SELECT id FROM due WHERE NOT is_tombstone)) AND value IS NOT NULL AND coalesce(expires_at <= $1, false)
    RETURNING 1
), removed AS (
    DELETE FROM kv
    WHERE ctid = ANY (ARRAY(SELECT id FROM due WHERE is_tombstone)) AND value IS NULL AND coalesce(expires_at <= $1, false)
)
SELECT (SELECT count(*) FROM due), (SELECT count(*) FROM expired)
