-- Logs the changes that the triggers cannot see. The parameters are those of upsert.sql.
INSERT INTO kv_changes
SELECT CASE WHEN value IS NULL THEN 'd' ELSE 'p' END::"char", key, revision, value, value_len,
    version, created_at, updated_at, expires_at, media_type
FROM unnest($1::text[], $2::bytea[], $3::bigint[], $4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[], $8::bigint[], $9::bigint[], $10::text[])
    AS merged (key, value, value_len, version, revision, prior, created_at, updated_at, expires_at, media_type)
WHERE (extract(epoch FROM statement_timestamp()) * 1000000)::bigint <= $11::bigint
