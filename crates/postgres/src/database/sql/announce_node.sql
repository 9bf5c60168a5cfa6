-- Updates the node's own row, or else takes over a row that has ended, or else inserts one.
WITH own AS (
    -- The row is worthless after a crash, so its commit waits for neither the disk nor a standby.
    SELECT (extract(epoch FROM statement_timestamp()) * 1000000)::bigint AS now, $1::text || pg_backend_pid() AS new_name,
        set_config('synchronous_commit', 'off', true)
), chosen AS (
    SELECT name, value FROM kv_meta, own
    WHERE starts_with(name, $1) OR starts_with(name, $4::text) AND value - now NOT BETWEEN 0 AND $2::bigint
    ORDER BY name = new_name DESC, starts_with(name, $1) DESC LIMIT 1
), updated AS (
    UPDATE kv_meta SET name = (SELECT new_name FROM own), value = (SELECT now FROM own) + $3::bigint
    WHERE (name, value) = (SELECT name, value FROM chosen) RETURNING name
)
INSERT INTO kv_meta (name, value) SELECT new_name, now + $3 FROM own WHERE NOT EXISTS (SELECT FROM updated)
ON CONFLICT (name) DO UPDATE SET value = excluded.value
