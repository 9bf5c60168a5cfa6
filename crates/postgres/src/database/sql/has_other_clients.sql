SELECT EXISTS (
    SELECT 1 FROM kv_meta WHERE name LIKE 'redis_node:%' AND name <> $1::text
        AND value - (extract(epoch FROM statement_timestamp()) * 1000000)::bigint BETWEEN 0 AND $2::bigint
)
