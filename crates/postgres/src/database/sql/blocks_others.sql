SELECT EXISTS (
    SELECT FROM pg_locks
    WHERE NOT granted AND locktype IN ('advisory', 'relation', 'virtualxid') AND pg_backend_pid() = ANY (pg_blocking_pids(pid))
)
