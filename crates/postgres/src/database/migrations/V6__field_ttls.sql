-- Enables TTLs for the fields of hashes. Running nodes watch for this row, and earlier versions
-- refuse to start because of the schema version.
INSERT INTO kv_meta (name, value) VALUES ('field_ttls', 1) ON CONFLICT (name) DO NOTHING;
