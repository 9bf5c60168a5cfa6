SELECT
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
    coalesce((SELECT value FROM kv_meta WHERE name = 'store_time'), 0),
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
    'kv_revision'::regclass::oid::bigint,
    array_agg(nextval('kv_revision')),
    -- Whether a node may hold a key lock (lock_keys.sql). The test lasts only for this statement.
    CASE WHEN $2::boolean THEN NOT pg_try_advisory_xact_lock('kv'::regclass::oid::int, 0) ELSE false END
FROM generate_series(1, $1::bigint)
