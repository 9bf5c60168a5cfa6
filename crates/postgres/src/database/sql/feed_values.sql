-- The timestamps ensure that the commits still belong to the history in which they were selected.
SELECT key, value, media_type, revision, position
FROM unnest($1::bigint[], $2::bigint[]) AS seen (position, stamp)
CROSS JOIN LATERAL (SELECT xid FROM kv_commits WHERE position = seen.position AND stamp = seen.stamp OFFSET 0) AS commits
CROSS JOIN LATERAL (SELECT * FROM kv_changes WHERE xid = commits.xid OFFSET 0) AS changes
-- IS TRUE makes PostgreSQL use a hash table instead of choosing a join.
WHERE kind = 'p' AND ((key, revision) IN (SELECT * FROM unnest($3::text[], $4::bigint[]))) IS TRUE
