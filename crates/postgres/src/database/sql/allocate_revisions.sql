SELECT
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
    coalesce((SELECT value FROM kv_meta WHERE name = 'store_time'), 0),
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
    'kv_revision'::regclass::oid::bigint,
    array_agg(nextval('kv_revision'))
FROM generate_series(1, $1::bigint)
