-- Skip a million revisions, because no lock covers both reading and setting the sequence, and other
-- nodes allocate revisions concurrently.
SELECT setval('kv_revision', greatest(
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
    greatest($1::bigint, last_value) + 1000000
)) FROM kv_revision
WHERE last_value <= $1::bigint OR ($2::boolean AND (is_called OR $3::boolean))
