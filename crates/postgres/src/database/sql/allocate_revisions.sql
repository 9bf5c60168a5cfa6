SELECT
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
    coalesce((SELECT value FROM kv_meta WHERE name = 'store_time'), 0),
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
    'kv_revision'::regclass::oid::bigint,
    array_agg(nextval('kv_revision')),
    -- Whether a node may hold a key lock (lock_keys.sql). A transaction's lock would last through the commit,
    -- which may wait for the WAL of nextval, so other writers would take this one for a holder. PostgreSQL
    -- handles no cancel request between the two calls, so the session never keeps the lock.
    CASE
        WHEN NOT $2::boolean THEN false
        WHEN pg_try_advisory_lock('kv'::regclass::oid::int, 0) THEN NOT pg_advisory_unlock('kv'::regclass::oid::int, 0)
        ELSE true
    END
FROM generate_series(1, $1::bigint)
