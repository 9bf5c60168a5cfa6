SELECT
    coalesce((SELECT value FROM kv_meta WHERE name = 'store_time'), 0) AS store_time,
    coalesce(current_setting('fsync', true), 'on') AS fsync,
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint AS server
