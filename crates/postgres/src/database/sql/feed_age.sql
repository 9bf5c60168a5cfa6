SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint - stamp
FROM kv_commits ORDER BY position LIMIT 1
