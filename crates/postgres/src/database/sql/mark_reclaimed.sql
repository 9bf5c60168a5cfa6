INSERT INTO kv_meta (name, value) VALUES ('has_reclaimed', 1) ON CONFLICT (name) DO NOTHING
