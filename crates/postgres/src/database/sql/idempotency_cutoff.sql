-- Returns the timestamp of the newest idempotency record that exceeds the byte limit, counting from
-- the newest record. Sizes are calculated as in the embedded store.
SELECT max(stamp) FROM (
    SELECT stamp, sum(octet_length(record) + 2 * octet_length(key) + 10) OVER (ORDER BY stamp DESC, key) AS bytes FROM kv_requests
) AS kept WHERE bytes > $1::bigint
