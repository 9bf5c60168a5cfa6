WITH written AS (
    INSERT INTO kv (key, value, value_len, version, revision, prior, created_at, updated_at, expires_at, media_type)
    SELECT * FROM unnest($1::text[], $2::bytea[], $3::bigint[], $4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[], $8::bigint[], $9::bigint[], $10::text[])
    -- Write nothing after the deadline, because other nodes no longer wait for a stalled node.
    WHERE (extract(epoch FROM statement_timestamp()) * 1000000)::bigint <= $11::bigint
    -- A row that has no value and is not a tombstone was only checked. Rewrite it unchanged, so
    -- that no other transaction can change it.
    ON CONFLICT (key) DO UPDATE SET
        value = CASE WHEN excluded.value IS NULL AND excluded.version > 0 THEN kv.value ELSE excluded.value END,
        media_type = CASE WHEN excluded.value IS NULL AND excluded.version > 0 THEN kv.media_type ELSE excluded.media_type END,
        value_len = excluded.value_len, version = excluded.version, revision = excluded.revision,
        prior = excluded.prior, created_at = excluded.created_at, updated_at = excluded.updated_at, expires_at = excluded.expires_at
    WHERE kv.revision = excluded.prior
    RETURNING key
)
-- If fewer rows were written than sent, raise an error, which is the only way to roll back a single
-- statement.
SELECT 1 / (count(*) = $12::bigint)::int FROM written
