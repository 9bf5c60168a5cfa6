SELECT key, record, route FROM kv_requests WHERE key = ANY($1)
