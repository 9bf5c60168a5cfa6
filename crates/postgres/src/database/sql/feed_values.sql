-- The stamps ensure that the commits still belong to the history from which their headers came.
SELECT step, value, media_type
FROM unnest($1::bigint[], $2::bigint[]) AS seen (position, stamp)
JOIN kv_commits USING (position, stamp)
CROSS JOIN LATERAL (SELECT * FROM kv_changes WHERE xid = kv_commits.xid OFFSET 0) AS changes
WHERE step IN (SELECT unnest($3::bigint[]))
