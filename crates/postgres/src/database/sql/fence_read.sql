-- A standby may be out of date, so it never reports the fence as open.
SELECT
    store, epoch, is_open AND NOT pg_is_in_recovery(), instance,
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
    coalesce((SELECT value FROM kv_meta WHERE name = 'store_time'), 0),
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
    (SELECT oid::bigint FROM pg_database WHERE datname = current_database())
FROM kv_fence WHERE id = 1
