-- Returns whether commits wait for a synchronous standby that is disconnected or does not respond.
-- An ordinary role sees only the names of the standbys, and the waits of its own sessions.
SELECT names <> '' AND current_setting('synchronous_commit') <> 'local' AND (
    coalesce(substring(names FROM '^\s*(?:first|any)?\s*(\d+)\s*\(')::int, 1) > (
        SELECT count(*) FROM pg_stat_replication
        WHERE coalesce(sync_state <> 'async', strpos(names, '*') > 0 OR strpos(names, lower(application_name)) > 0))
    OR EXISTS (
        SELECT FROM pg_stat_activity
        WHERE wait_event = 'SyncRep' AND query_start < now() - interval '5 seconds'
            AND (application_name = current_setting('application_name') OR application_name LIKE 'citus_internal%')
            AND datname = current_database()))
FROM lower(current_setting('synchronous_standby_names')) AS names
