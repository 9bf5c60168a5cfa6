-- Continues needed_privileges.sql. Lists the other roles that can use a table or a sequence. That includes
-- a role that must first switch to another one with SET ROLE, as the login role of PostgREST does.
, family (id) AS (
    SELECT to_regclass(name)::oid FROM needed UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id
), access AS MATERIALIZED (
    SELECT holder.oid AS id, bool_or(holder.oid = relowner) AS is_owner
    FROM pg_roles AS holder, pg_class JOIN family ON id = pg_class.oid
    WHERE has_schema_privilege(holder.oid, relnamespace, 'USAGE') AND (
        holder.oid = relowner OR CASE relkind
            WHEN 'S' THEN has_sequence_privilege(holder.oid, id, 'USAGE, SELECT, UPDATE')
            ELSE has_any_column_privilege(holder.oid, id, 'SELECT, INSERT, UPDATE, REFERENCES')
                OR has_table_privilege(holder.oid, id, 'DELETE, TRUNCATE, TRIGGER')
        END)
    GROUP BY holder.oid
)
SELECT oid::regrole::text AS name, rolsuper OR oid IN (SELECT id FROM access WHERE is_owner) AS is_administrator
FROM pg_roles
-- Nobody can log in as a predefined role, and its members are listed.
WHERE rolname <> current_user AND rolname !~ '^pg_' AND EXISTS (SELECT FROM access WHERE pg_has_role(oid, id, 'MEMBER'))
ORDER BY rolname
