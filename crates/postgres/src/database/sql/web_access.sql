-- Continues needed_privileges.sql. Lists the steps that close the tables to the web roles, in their order.
-- A step is automatic if this role can take it and keeps what it needs. $1 says that Citus may have created
-- shards in this transaction, whose privileges cannot be seen from here.
, web (id, name) AS (
    SELECT 0::oid, 'PUBLIC' UNION ALL SELECT oid, rolname::text FROM pg_roles WHERE rolname IN ('anon', 'anonymous', 'authenticated')
), family (id) AS (
    SELECT to_regclass(name)::oid FROM needed UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id
), relation AS (
    SELECT id, format('%s.%I', relnamespace::regnamespace, relname) AS name, relowner AS owner,
        coalesce(relacl, acldefault('r', relowner)) AS acl
    FROM pg_class JOIN family ON id = oid
), entry AS (
    SELECT id, name, owner, item.*, grantee IN (SELECT id FROM web) AS is_web
    FROM relation, LATERAL (
        SELECT '' AS column_list, * FROM aclexplode(acl)
        UNION ALL
        SELECT format(' (%I)', attname), granted.* FROM pg_attribute, aclexplode(attacl) AS granted
        WHERE attrelid = id AND NOT attisdropped
    ) AS item
), relied AS (
    -- The privileges that this role needs, and has only through a web role.
    SELECT id, entry.name, privilege
    FROM entry JOIN needed ON to_regclass(needed.name) = id AND privilege = privilege_type
    WHERE CASE grantee WHEN 0 THEN true ELSE pg_has_role(grantee, 'USAGE') END
        AND current_setting('is_superuser') = 'off' AND (is_web OR column_list = '')
    GROUP BY id, entry.name, privilege HAVING bool_and(is_web)
), changeable AS (
    SELECT id FROM relation WHERE pg_has_role(owner, 'USAGE') EXCEPT SELECT id FROM relied
), step (rank, roles, statement, is_automatic) AS (
    SELECT 1, '{}'::text[], format('GRANT %s ON %s TO %I;', string_agg(privilege, ', ' ORDER BY privilege), name, current_user), false
    FROM relied WHERE current_user NOT IN ('anon', 'anonymous', 'authenticated') GROUP BY name
    UNION ALL
    -- CASCADE would take from other roles what a web role has granted to them.
    SELECT 2, '{}', format('GRANT %s%s ON %s TO %s%s;', privilege_type, column_list, name, grantee::regrole,
        CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END), id IN (SELECT id FROM changeable)
    FROM entry WHERE NOT is_web AND grantor <> owner AND (id, grantor) IN (SELECT id, grantee FROM entry WHERE is_web)
    UNION ALL
    -- Only its grantor can revoke a privilege.
    SELECT 3, ARRAY[web.name], format('SET ROLE %s; REVOKE %s ON %s FROM %s CASCADE; RESET ROLE;', grantor::regrole,
        string_agg(DISTINCT privilege_type || column_list, ', '), entry.name, web.name),
        pg_has_role(grantor, 'MEMBER') AND entry.id IN (SELECT id FROM changeable)
    FROM entry JOIN web ON web.id = grantee WHERE grantor <> owner GROUP BY entry.id, entry.name, grantor, web.name
    UNION ALL
    -- This includes the privileges on columns.
    SELECT 4, array_agg(DISTINCT web.name), format('REVOKE ALL ON %s FROM %s CASCADE;', entry.name,
        string_agg(DISTINCT web.name, ', ')), entry.id IN (SELECT id FROM changeable)
    FROM entry JOIN web ON web.id = grantee WHERE grantor = owner AND grantee <> owner GROUP BY entry.id, entry.name
    UNION ALL
    SELECT 5, ARRAY[web.name], format('REVOKE ALL ON %s FROM %s CASCADE;', relation.name, web.name), true
    FROM relation JOIN changeable USING (id) JOIN web ON web.id <> owner
    WHERE $1 AND relation.id IN (to_regclass('kv'), to_regclass('kv_requests'))
    UNION ALL
    -- Whoever may execute this function can attach it to a temporary table, and would write to the change
    -- feed with the owner's rights. A node has the privileges that the function needs.
    SELECT 6, array_agg(web.name), format('ALTER FUNCTION %s.%I() SECURITY INVOKER;', pronamespace::regnamespace, proname),
        pg_has_role(proowner, 'USAGE')
    FROM pg_proc JOIN web ON has_function_privilege(lower(web.name)::name, pg_proc.oid, 'EXECUTE')
    WHERE pg_proc.oid = to_regproc('kv_capture') AND prosecdef GROUP BY pronamespace, proname, proowner
    UNION ALL
    -- The remaining steps are the operator's decision. A web role may own a table, or be a member of another role.
    SELECT 7, ARRAY[web.name], format('ALTER TABLE %s OWNER TO CURRENT_USER;', relation.name), false
    FROM relation JOIN web ON web.id = owner
    UNION ALL
    SELECT 8, ARRAY[web.name], format('REVOKE %s FROM %s;', roleid::regrole, web.name), false
    FROM pg_auth_members JOIN web ON web.id = member
    WHERE roleid NOT IN (SELECT id FROM web) AND EXISTS (SELECT FROM relation) AND EXISTS (
        SELECT FROM pg_roles WHERE pg_has_role(roleid, oid, 'MEMBER') AND (
            rolname IN ('pg_read_all_data', 'pg_write_all_data') OR oid IN (SELECT grantee FROM entry WHERE NOT is_web)))
)
SELECT roles, statement, is_automatic FROM step ORDER BY rank, statement
