-- A million more than the last, since no lock holds the look at the sequence and its change together, and others draw meanwhile.
SELECT setval('kv_revision', greatest(
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
    greatest($1::bigint, last_value) + 1000000
)) FROM kv_revision
WHERE last_value <= $1::bigint OR ($2::boolean AND (is_called OR $3::boolean))
