-- Lists the tables to which row-level security applies for this role, and whether their policies let
-- the role see every row. The second part finds tables in a schema that the role may not use, because
-- PostgreSQL then leaves that schema out of the search path without an error.
SELECT format('row-level security on %s', oid::regclass), EXISTS (
    SELECT FROM unnest(CASE relname WHEN 'refinery_schema_history' THEN '{r}' ELSE '{r,w,d}' END::text[]) AS command
    WHERE NOT coalesce((
        SELECT bool_or(polpermissive AND pg_get_expr(polqual, polrelid) = 'true')
            AND bool_and(polpermissive OR coalesce(pg_get_expr(polqual, polrelid), 'true') = 'true')
        FROM pg_policy
        WHERE polrelid = pg_class.oid AND polcmd::text IN (command, '*') AND EXISTS (
            SELECT FROM unnest(polroles) AS member
            WHERE CASE member WHEN 0 THEN true ELSE pg_has_role(member, 'USAGE') END)
    ), false)
)
FROM pg_class
WHERE row_security_active(oid) AND oid IN (
    to_regclass('kv'), to_regclass('kv_requests'), to_regclass('kv_meta'), to_regclass('kv_fence'),
    to_regclass('kv_fence_nodes'), to_regclass('kv_changes'), to_regclass('kv_commits'),
    to_regclass('refinery_schema_history'))
UNION ALL
SELECT format('the lack of USAGE on the schema %I', nspname), true
FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
WHERE relname = 'kv_meta' AND NOT has_schema_privilege(relnamespace, 'USAGE') AND to_regclass('kv') IS NULL
    AND nspname IN (
        SELECT replace(trim(name, ' "'), '$user', current_user)
        FROM unnest(string_to_array(current_setting('search_path'), ',')) AS name)
