-- Acquires the key locks in the order of the array. The number 0 only announces that such locks exist.
SELECT CASE id
    WHEN 0 THEN pg_advisory_xact_lock_shared('kv'::regclass::oid::int, 0)
    ELSE pg_advisory_xact_lock('kv'::regclass::oid::int, id)
END
FROM unnest($1::int[]) AS id
