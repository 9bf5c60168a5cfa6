-- Returns the timestamp of the newest idempotency record that exceeds the byte limit, counting from
-- the newest record, and the size of all records. Sizes are calculated as in the embedded store.
SELECT max(stamp) FILTER (WHERE bytes > $1::bigint), coalesce(max(bytes), 0) FROM (
    SELECT stamp, sum(octet_length(record) + 2 * octet_length(key) + 10) OVER (ORDER BY stamp DESC, key) AS bytes FROM kv_requests
) AS kept
