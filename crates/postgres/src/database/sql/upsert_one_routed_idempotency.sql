INSERT INTO kv_requests (key, record, stamp, prior, route) VALUES ($1, $2, $3, $4, $5)
ON CONFLICT (key, route) DO UPDATE SET record = excluded.record, stamp = excluded.stamp, prior = excluded.prior
WHERE kv_requests.stamp = excluded.prior
