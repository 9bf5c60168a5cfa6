-- If the statistics show no expiring rows, min() would read all of them.
SELECT expires_at FROM kv WHERE expires_at >= $1 ORDER BY expires_at LIMIT 1
