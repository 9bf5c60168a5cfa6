SELECT key, value, media_type FROM kv WHERE key = ANY($1)
