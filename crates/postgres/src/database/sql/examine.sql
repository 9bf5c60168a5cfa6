-- Continues needed_privileges.sql.
SELECT
    current_setting('server_version') AS server_version,
    current_setting('server_version_num')::bigint AS server_number,
    current_user::text AS role,
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS now,
    current_setting('max_connections')::bigint AS connections_max,
    current_setting('superuser_reserved_connections')::bigint AS connections_reserved,
    (SELECT coalesce(sum(numbackends), 0)::bigint FROM pg_stat_database) AS connections_used,
    -- These limits do not apply to superusers.
    (SELECT nullif(rolconnlimit, -1)::bigint FROM pg_roles WHERE rolname = current_user AND NOT rolsuper) AS role_connections_max,
    (SELECT count(*) FROM pg_stat_activity WHERE usename = current_user) AS role_connections_used,
    current_setting('server_encoding') AS server_encoding,
    current_setting('transaction_read_only') = 'on' AS is_read_only,
    current_setting('synchronous_commit') AS synchronous_commit,
    coalesce(current_setting('fsync', true), 'on') AS fsync,
    coalesce(current_setting('full_page_writes', true), 'on') AS full_page_writes,
    coalesce(has_schema_privilege(current_schema(), 'CREATE'), false) AS may_create,
    (SELECT min(seqrelid::regclass::text) FROM pg_sequence
        WHERE seqcache > 1 AND seqrelid IN (to_regclass('kv_revision'), to_regclass('kv_change_steps'))) AS cached_sequence,
    ARRAY(
        SELECT privilege || ' on ' || name FROM needed
        WHERE NOT CASE WHEN is_sequence THEN has_sequence_privilege(name, privilege) ELSE has_table_privilege(name, privilege) END
    ) AS missing
