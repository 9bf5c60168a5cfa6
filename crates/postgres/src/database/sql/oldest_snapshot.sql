-- A write transaction holds back vacuum in every database, and a snapshot only in its own.
SELECT coalesce(max(transactions), 0)::bigint, coalesce(extract(epoch FROM now() - min(since)), 0)::bigint
FROM (
    SELECT greatest(age(backend_xid), age(backend_xmin)) AS transactions, xact_start AS since
    FROM pg_stat_activity
    WHERE pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum) AND (
        backend_xid IS NOT NULL OR backend_xmin IS NOT NULL AND coalesce(datname = current_database(), true))
    UNION ALL SELECT age(xmin), NULL FROM pg_replication_slots
    UNION ALL SELECT age(transaction), prepared FROM pg_prepared_xacts
) AS holders
