-- The form of upsert.sql for a distributed table. upsert.rs fills in the rows.
INSERT INTO kv (key, value, value_len, version, revision, prior, created_at, updated_at, expires_at, media_type)
VALUES ()
ON CONFLICT (key) DO UPDATE SET
    value = CASE WHEN excluded.value IS NULL AND excluded.version > 0 THEN kv.value ELSE excluded.value END,
    media_type = CASE WHEN excluded.value IS NULL AND excluded.version > 0 THEN kv.media_type ELSE excluded.media_type END,
    value_len = excluded.value_len, version = excluded.version, revision = excluded.revision,
    prior = excluded.prior, created_at = excluded.created_at, updated_at = excluded.updated_at, expires_at = excluded.expires_at
WHERE kv.revision = excluded.prior
