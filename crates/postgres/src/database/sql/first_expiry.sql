SELECT min(expires_at) FROM kv WHERE expires_at >= $1
