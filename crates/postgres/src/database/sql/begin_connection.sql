SELECT
    coalesce((SELECT value FROM kv_meta WHERE name = 'store_time'), 0) AS store_time,
    set_config('statement_timeout', $1, false),
    set_config('lock_timeout', $2, false),
    set_config('idle_in_transaction_session_timeout', $3, false),
    set_config('synchronous_commit', CASE current_setting('synchronous_commit') WHEN 'off' THEN 'on' ELSE current_setting('synchronous_commit') END, false),
    set_config('row_security', $4, false),
    set_config('default_transaction_isolation', 'read committed', false),
    -- The planner's settings from pooling_mode.rs.
    (SELECT count(set_config(name, 'off', false)) FROM unnest($5::text[]) AS name),
    -- PostgreSQL sends a warning if a standby did not confirm a commit.
    set_config('client_min_messages', 'warning', false),
    coalesce(current_setting('fsync', true), 'on') AS fsync,
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint AS server
