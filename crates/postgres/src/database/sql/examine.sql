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
    -- Supabase and PostgREST serve web requests under these names.
    ARRAY(
        SELECT reader FROM unnest(ARRAY['public', 'anon', 'authenticated']) AS reader
        WHERE CASE WHEN reader = 'public' OR reader <> current_user AND to_regrole(reader) IS NOT NULL THEN EXISTS (
            SELECT FROM pg_class
            WHERE oid IN (to_regclass('kv'), to_regclass('kv_changes'), to_regclass('kv_requests')) AND NOT relrowsecurity
                AND has_any_column_privilege(reader, oid, 'SELECT') AND has_schema_privilege(reader, relnamespace, 'USAGE')
        ) END
    ) AS public_readers,
    ARRAY(
        SELECT needed.privilege || ' on ' || needed.name
        FROM (VALUES
            ('kv', 'SELECT'), ('kv', 'INSERT'), ('kv', 'UPDATE'), ('kv', 'DELETE'),
            ('kv_requests', 'SELECT'), ('kv_requests', 'INSERT'), ('kv_requests', 'UPDATE'), ('kv_requests', 'DELETE'),
            ('kv_meta', 'SELECT'), ('kv_meta', 'INSERT'), ('kv_meta', 'UPDATE'),
            ('kv_fence', 'SELECT'), ('kv_fence', 'UPDATE'),
            ('kv_fence_nodes', 'SELECT'), ('kv_fence_nodes', 'INSERT'), ('kv_fence_nodes', 'UPDATE'), ('kv_fence_nodes', 'DELETE'),
            ('kv_changes', 'SELECT'), ('kv_changes', 'INSERT'), ('kv_changes', 'DELETE'),
            ('kv_commits', 'SELECT'), ('kv_commits', 'INSERT'), ('kv_commits', 'DELETE'),
            ('refinery_schema_history', 'SELECT')
        ) AS needed (name, privilege)
        WHERE CASE WHEN to_regclass(needed.name) IS NULL THEN false ELSE NOT has_table_privilege(needed.name, needed.privilege) END
        UNION ALL
        SELECT needed.privilege || ' on ' || needed.name
        FROM (VALUES ('kv_revision', 'USAGE'), ('kv_revision', 'SELECT'), ('kv_revision', 'UPDATE'), ('kv_change_steps', 'USAGE')) AS needed (name, privilege)
        WHERE CASE WHEN to_regclass(needed.name) IS NULL THEN false ELSE NOT has_sequence_privilege(needed.name, needed.privilege) END
    ) AS missing
