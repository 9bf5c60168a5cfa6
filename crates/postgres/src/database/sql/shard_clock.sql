-- Takes the place of allocate_revisions.sql on a worker, which has neither the sequence nor the saved time.
SELECT
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
    0::bigint,
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
    $1::bigint,
    NULL::bigint[],
    CASE WHEN $2::boolean THEN NOT pg_try_advisory_xact_lock('kv'::regclass::oid::int, 0) ELSE false END
