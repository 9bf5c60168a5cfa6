-- Updates the node's own row, or else takes over a row that has ended, or else inserts one.
WITH clock AS (
    -- The row is worthless after a crash, so its commit waits for neither the disk nor a standby.
    SELECT (extract(epoch FROM statement_timestamp()) * 1000000)::bigint AS now, set_config('synchronous_commit', 'off', true)
), chosen AS (
    SELECT name, value FROM kv_meta, clock
    WHERE name = $1::text OR starts_with(name, $4::text) AND value - now NOT BETWEEN 0 AND $2::bigint
    ORDER BY name = $1 DESC LIMIT 1
), updated AS (
    UPDATE kv_meta SET name = $1, value = (SELECT now FROM clock) + $3::bigint
    WHERE (name, value) = (SELECT name, value FROM chosen) RETURNING name
)
INSERT INTO kv_meta (name, value) SELECT $1, now + $3 FROM clock WHERE NOT EXISTS (SELECT FROM updated)
ON CONFLICT (name) DO UPDATE SET value = excluded.value
