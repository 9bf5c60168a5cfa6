SELECT coalesce(array_agg(name), '{}'), coalesce(array_agg(remaining), '{}')
FROM (
    SELECT name, value - (extract(epoch FROM statement_timestamp()) * 1000000)::bigint AS remaining
    FROM kv_meta WHERE starts_with(name, $3::text) AND name <> $1::text
) AS nodes
WHERE remaining BETWEEN 0 AND $2::bigint
