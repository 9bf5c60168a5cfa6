-- Makes the change feed work in a database with a publication, and omits the parts of collections.

SELECT set_config('search_path', relnamespace::regnamespace::text || ', pg_temp', true)
FROM pg_class WHERE oid = 'kv'::regclass;
SELECT set_config('citus.enable_ddl_propagation', 'off', true);

-- PostgreSQL does not delete from a published table that has no replica identity. A primary key
-- would slow down every write, whereas this costs nothing unless wal_level is logical.
ALTER TABLE kv_changes REPLICA IDENTITY FULL;

CREATE OR REPLACE FUNCTION kv_capture() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path FROM CURRENT SET enable_nestloop = off SET jit = off AS $$
DECLARE
    -- Computing these once instead of for each row makes the inserts a fifth faster.
    own_xid xid8 := pg_current_xact_id_if_assigned();
    own_step bigint := nextval('kv_change_steps');
    -- No reader uses the hidden entries of collections.
    parts constant text := E'\xf4\x8f\xbf\xbf\xf4\x8f\xbf\xbfkv-part:';
BEGIN
    IF TG_OP = 'UPDATE' THEN
        -- An expired entry was swept, checked or overwritten.
        INSERT INTO kv_changes (kind, key, revision, xid, step)
        SELECT 'e', key, o.revision, own_xid, own_step FROM old_rows o JOIN new_rows n USING (key)
        WHERE o.value IS NOT NULL AND o.expires_at IS NOT NULL AND NOT starts_with(key, parts) AND (
            n.value IS NULL AND n.revision = o.revision
            OR o.expires_at <= CASE WHEN n.value IS NULL THEN n.updated_at ELSE n.created_at END);
    END IF;
    -- A row that keeps its revision was only checked, and so was a tombstone that replaces no row.
    INSERT INTO kv_changes
    SELECT CASE WHEN value IS NULL THEN 'd' ELSE 'p' END::"char", key, revision, value, value_len,
        version, created_at, updated_at, expires_at, media_type, own_xid, own_step
    FROM new_rows WHERE revision <> prior AND (value IS NOT NULL OR prior <> 0) AND NOT starts_with(key, parts);
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION kv_capture() FROM PUBLIC;

SELECT set_config('citus.enable_ddl_propagation', 'on', true);
