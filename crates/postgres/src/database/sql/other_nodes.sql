-- A restart of the database ends every connection and delays every announcement, which says nothing about a node.
SELECT coalesce(array_agg(name), '{}'),
    coalesce(array_agg(CASE WHEN uptime BETWEEN 0 AND silence THEN uptime ELSE silence END), '{}'),
    coalesce(array_agg(silence < uptime AND NOT EXISTS (
        SELECT FROM pg_stat_get_activity(substring(name FROM '^[^:]*:[^:]*:([0-9]{1,9})$')::integer)
    )), '{}')
FROM kv_meta,
    LATERAL (SELECT value - (extract(epoch FROM statement_timestamp()) * 1000000)::bigint AS remaining) AS record,
    LATERAL (
        SELECT $4::bigint - remaining AS silence,
            (extract(epoch FROM statement_timestamp() - pg_postmaster_start_time()) * 1000000)::bigint AS uptime
    ) AS times
WHERE starts_with(name, $3::text) AND NOT starts_with(name, $1::text) AND remaining BETWEEN 0 AND $2::bigint
