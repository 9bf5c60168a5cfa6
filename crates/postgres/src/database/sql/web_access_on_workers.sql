-- Lists the web roles that have privileges on a worker's shards, which get that worker's default
-- privileges. Citus forwards each statement to the shards. $1 is the name of the entries table.
SELECT DISTINCT ARRAY[found->>0], format('REVOKE ALL ON %s.%I FROM %s CASCADE;', relnamespace::regnamespace, found->>1, found->>0),
    pg_has_role(relowner, 'USAGE')
FROM pg_class, run_command_on_workers(format($command$
    SELECT coalesce(json_agg(json_build_array(coalesce(rolname, 'PUBLIC'), regexp_replace(relname, '_[0-9]+$', ''))), '[]')
    FROM pg_class CROSS JOIN aclexplode(relacl) LEFT JOIN pg_roles ON pg_roles.oid = grantee
    WHERE relnamespace = to_regnamespace(%L) AND relname ~ '^kv(_requests)?(_[0-9]+)?$' AND grantee <> relowner
        AND (grantee = 0 OR rolname IN ('anon', 'anonymous', 'authenticated'))
$command$, relnamespace::regnamespace)), json_array_elements(CASE WHEN success THEN result ELSE '[]' END::json) AS found
WHERE pg_class.oid = $1::regclass
