-- Jumps to the time. If the clock is in 1970, beyond 2^52 or behind the revisions, skips a large,
-- random number of revisions instead.
SELECT setval('kv_revision', CASE
    WHEN micros > greatest(highest, 1000000000000) AND micros <= 4503599627370496 THEN micros
    ELSE highest + 1000000000 + (random() * 10000000000)::bigint
END) FROM (
    SELECT last_value, greatest($1::bigint, last_value) AS highest,
        (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS micros
    FROM kv_revision
) AS sequence
WHERE last_value <= $1::bigint OR $2::boolean
    -- No lock covers both reading and setting the sequence, and other nodes may be allocating
    -- revisions. A jump of less than a million could therefore move the sequence back.
    OR micros BETWEEN greatest(highest + 1000000, 1000000000001) AND 4503599627370496
