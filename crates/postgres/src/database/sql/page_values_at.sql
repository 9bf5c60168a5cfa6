-- OFFSET 0 keeps the subquery a nested loop. A join that was planned for a small table could read
-- the whole index.
SELECT stored.*
FROM unnest($1::text[], $2::bigint[]) AS seen (key, revision) CROSS JOIN LATERAL (
    SELECT key, value, media_type FROM kv WHERE kv.key = seen.key AND kv.revision = seen.revision OFFSET 0
) AS stored
