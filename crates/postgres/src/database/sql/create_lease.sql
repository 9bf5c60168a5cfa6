-- Takes the shard locks of a lease (routing/mod.rs), and returns false if Citus is changing a shard.
-- Like the guard, it needs the rights of the tables' owner.
CREATE FUNCTION kv_lease(shards bigint[]) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    -- Mode 5 is a share lock.
    PERFORM pg_catalog.lock_shard_metadata(5, shards);
    RETURN true;
EXCEPTION WHEN lock_not_available OR internal_error THEN
    -- Citus raises the second error for a shard that a split has replaced.
    RETURN false;
END $$;
