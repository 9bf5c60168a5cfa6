-- Rows that were copied from another server are ignored, because their transaction IDs may also
-- belong to new changes.
SELECT position, stamp FROM kv_commits
WHERE position BETWEEN $1 AND $2 AND xmin = numbered_by::xid
ORDER BY position
