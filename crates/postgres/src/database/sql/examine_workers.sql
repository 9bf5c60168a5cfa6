-- Runs the query $1, which returns a JSON object, on every worker. The skew is how far a worker's
-- clock was outside the time that this statement took.
SELECT nodename || ':' || nodeport AS address, success, result, facts.*,
    greatest(0, facts.clock - extract(epoch FROM clock_timestamp()), extract(epoch FROM statement_timestamp()) - facts.clock)::float8 AS skew
FROM run_command_on_workers($1),
    json_to_record((CASE WHEN success THEN result ELSE '{}' END)::json) AS facts (
        clock float8, fsync text, full_page_writes text, synchronous_commit text, is_read_only bool,
        lacks_standby bool, snapshot_transactions bigint, snapshot_seconds bigint)
ORDER BY address
