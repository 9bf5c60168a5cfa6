-- The change feed. The module `feed` explains the design.

-- Create everything in the schema of `kv`. The functions keep this search path.
SELECT set_config('search_path', relnamespace::regnamespace::text || ', pg_temp', true)
FROM pg_class WHERE oid = 'kv'::regclass;
-- Citus would otherwise copy the functions to its workers, which do not need them.
SELECT set_config('citus.enable_ddl_propagation', 'off', true);

-- An existing store may have held entries whose rows have been removed since.
INSERT INTO kv_meta (name, value) SELECT 'has_reclaimed', 1 FROM kv_revision WHERE is_called;

CREATE SEQUENCE kv_change_steps;

-- One row for each change. Only a put has a value and a header.
CREATE TABLE kv_changes (
    -- p for a put, d for a delete, or e for an expiry.
    kind "char" NOT NULL,
    key text COLLATE "C" NOT NULL,
    revision bigint NOT NULL,
    value bytea,
    value_len bigint,
    version bigint,
    created_at bigint,
    updated_at bigint,
    expires_at bigint,
    media_type text,
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
    -- This orders the transactions that are numbered together.
    step bigint NOT NULL DEFAULT nextval('kv_change_steps')
-- Every row is deleted after a while, so a throttled vacuum would let the file outgrow the log.
) WITH (autovacuum_vacuum_cost_delay = 0, toast.autovacuum_vacuum_cost_delay = 0);
CREATE INDEX kv_changes_xid ON kv_changes (xid);

-- One row for each committed transaction that has changes. Positions have no gaps.
CREATE TABLE kv_commits (
    position bigint PRIMARY KEY,
    -- Null in the first row of a history, which has no changes.
    xid xid8,
    -- The approximate size of all changes of the history up to this commit.
    total_bytes bigint NOT NULL,
    -- In the last row that a call of kv_advance() adds, the transactions that the call could see.
    snapshot pg_snapshot,
    stamp bigint NOT NULL DEFAULT extract(epoch FROM clock_timestamp()) * 1000000,
    -- This equals the row's xmin, unless the row was copied by a dump or by logical replication.
    numbered_by xid8 NOT NULL DEFAULT pg_current_xact_id()
);

-- SECURITY DEFINER lets nodes of earlier versions keep writing, although their role may have no
-- privileges on the new tables. A nested loop that was planned for one row would take quadratic
-- time for a large batch.
CREATE FUNCTION kv_capture() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path FROM CURRENT SET enable_nestloop = off SET jit = off AS $$
DECLARE
    -- Computing these once instead of for each row makes the inserts a fifth faster.
    own_xid xid8 := pg_current_xact_id_if_assigned();
    own_step bigint := nextval('kv_change_steps');
BEGIN
    IF TG_OP = 'UPDATE' THEN
        -- An expired entry was swept, checked or overwritten.
        INSERT INTO kv_changes (kind, key, revision, xid, step)
        SELECT 'e', key, o.revision, own_xid, own_step FROM old_rows o JOIN new_rows n USING (key)
        WHERE o.value IS NOT NULL AND o.expires_at IS NOT NULL AND (
            n.value IS NULL AND n.revision = o.revision
            OR o.expires_at <= CASE WHEN n.value IS NULL THEN n.updated_at ELSE n.created_at END);
    END IF;
    -- A row that keeps its revision was only checked, and so was a tombstone that replaces no row.
    INSERT INTO kv_changes
    SELECT CASE WHEN value IS NULL THEN 'd' ELSE 'p' END::"char", key, revision, value, value_len,
        version, created_at, updated_at, expires_at, media_type, own_xid, own_step
    FROM new_rows WHERE revision <> prior AND (value IS NOT NULL OR prior <> 0);
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION kv_capture() FROM PUBLIC;

-- Numbers the transactions that have committed since the previous call, and returns the last
-- commit. The position is null if the feed is off, or if a read-only database has no history.
-- Call it in READ COMMITTED mode and outside any savepoint. Without enable_seqscan = off, a plan
-- that was cached while the tables were empty would scan them in every call.
CREATE FUNCTION kv_advance(OUT is_on boolean, OUT end_position bigint, OUT end_stamp bigint, OUT end_bytes bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off AS $$
DECLARE
    is_writable boolean := current_setting('transaction_read_only') = 'off';
    last record;
BEGIN
    IF is_writable THEN
        -- The first number is "kvcd" in ASCII.
        PERFORM pg_advisory_xact_lock(1802920804, 'kv_commits'::regclass::oid::int);
    END IF;
    is_on := EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'kv'::regclass AND tgfoid = 'kv_capture'::regproc);
    IF NOT is_on THEN
        RETURN;
    END IF;
    SELECT *, xmin = numbered_by::xid AS is_native INTO last FROM kv_commits ORDER BY position DESC LIMIT 1;
    IF is_writable AND last.is_native THEN
        INSERT INTO kv_commits
        SELECT last.position + row_number() OVER w, xid, last.total_bytes + sum(bytes) OVER w,
            CASE WHEN lead(xid) OVER w IS NULL THEN pg_current_snapshot() END
        FROM (
            SELECT xid, max(step) AS step, sum(coalesce(value_len, 0) + octet_length(key) + 120) AS bytes
            -- With OR instead of UNION ALL, PostgreSQL would read the whole index.
            FROM (
                SELECT * FROM kv_changes WHERE xid >= pg_snapshot_xmax(last.snapshot)
                UNION ALL
                SELECT * FROM kv_changes WHERE xid = ANY (ARRAY(SELECT pg_snapshot_xip(last.snapshot)))
            ) AS unnumbered
            GROUP BY xid
        ) AS committed
        WINDOW w AS (ORDER BY step);
    ELSIF is_writable THEN
        -- Begin a history, because this is the first call, or because the rows were copied from
        -- another server and their transaction IDs mean nothing here.
        WITH changes AS (DELETE FROM kv_changes), commits AS (DELETE FROM kv_commits)
        INSERT INTO kv_commits VALUES (coalesce(last.position, 0) + 1, NULL, 0, pg_current_snapshot());
    ELSIF last.is_native IS NOT TRUE THEN
        RETURN;
    END IF;
    SELECT position, stamp, total_bytes INTO end_position, end_stamp, end_bytes
    FROM kv_commits ORDER BY position DESC LIMIT 1;
END $$;

-- Citus does not allow triggers on a distributed table.
DO $$
BEGIN
    IF to_regclass('pg_dist_partition') IS NOT NULL THEN
        IF EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = 'kv'::regclass AND partmethod = 'h') THEN
            RETURN;
        END IF;
    END IF;
    CREATE TRIGGER kv_inserted AFTER INSERT ON kv
        REFERENCING NEW TABLE new_rows EXECUTE FUNCTION kv_capture();
    CREATE TRIGGER kv_updated AFTER UPDATE ON kv
        REFERENCING OLD TABLE old_rows NEW TABLE new_rows EXECUTE FUNCTION kv_capture();
    -- A throttled vacuum cannot keep up with expiring keys. Keep the operator's own setting, if any.
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = 'kv'::regclass AND reloptions::text LIKE '%autovacuum_vacuum_cost%') THEN
        ALTER TABLE kv SET (autovacuum_vacuum_cost_delay = 0);
    END IF;
END $$;

SELECT set_config('citus.enable_ddl_propagation', 'on', true);
