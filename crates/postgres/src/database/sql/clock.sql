SELECT
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
    coalesce((SELECT value FROM kv_meta WHERE name = 'store_time'), 0),
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
    'kv_revision'::regclass::oid::bigint,
    current_setting('transaction_read_only') = 'off'
