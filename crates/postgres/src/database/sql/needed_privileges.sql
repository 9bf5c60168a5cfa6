-- All tables and sequences, with the privileges that a node needs. Other files continue this statement.
WITH RECURSIVE needed (name, privilege, is_sequence) AS MATERIALIZED (
    SELECT name, privilege, 'USAGE' = ANY (privileges) FROM (VALUES
        ('kv', '{SELECT,INSERT,UPDATE,DELETE}'::text[]),
        ('kv_requests', '{SELECT,INSERT,UPDATE,DELETE}'),
        ('kv_meta', '{SELECT,INSERT,UPDATE}'),
        ('kv_fence', '{SELECT,UPDATE}'),
        ('kv_fence_nodes', '{SELECT,INSERT,UPDATE,DELETE}'),
        ('kv_changes', '{SELECT,INSERT,DELETE}'),
        ('kv_commits', '{SELECT,INSERT,DELETE}'),
        ('refinery_schema_history', '{SELECT}'),
        ('kv_revision', '{USAGE,SELECT,UPDATE}'),
        ('kv_change_steps', '{USAGE}')
    ) AS listed (name, privileges), unnest(privileges) AS privilege
    WHERE to_regclass(name) IS NOT NULL
)
