//! Tests that the web roles cannot reach the data, and that `doctor` names the roles that can.

use kvstore_testkit::{PgBouncer, PoolMode, PostgresOptions, PostgresServer};

use super::{
    doctor::{assert_has_check, check_lines, doctor},
    pooler::serve,
};
use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

/// Grants every new object to the web roles and to another role, as Supabase does.
pub(super) const OPEN_DEFAULTS: &str = "
    ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC, anon, authenticated, other;
    ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO PUBLIC, anon, authenticated, other;
    ALTER DEFAULT PRIVILEGES GRANT ALL ON FUNCTIONS TO anon, authenticated, other";
pub(super) const ROLES: &str =
    "CREATE ROLE anon LOGIN; CREATE ROLE authenticated; CREATE ROLE other";
/// Lists the tables and sequences that a web role can use.
pub(super) const OPEN_TABLES: &str = "SELECT DISTINCT relname
    FROM pg_class, unnest('{anon,authenticated}'::name[]) AS web
    WHERE relname ~ '^(kv|refinery)' AND CASE relkind
        WHEN 'S' THEN has_sequence_privilege(web, oid, 'USAGE, SELECT, UPDATE')
        WHEN 'r' THEN has_any_column_privilege(web, oid, 'SELECT, INSERT, UPDATE, REFERENCES')
            OR has_table_privilege(web, oid, 'DELETE, TRUNCATE, TRIGGER') END";

/// A server whose tables will belong to `keeper`, which is not a superuser.
struct Database(PostgresServer);

impl Database {
    fn start() -> Self {
        let database =
            Self(PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts"));
        database.sql(&format!(
            "{ROLES}; CREATE ROLE node LOGIN; CREATE ROLE keeper LOGIN IN ROLE anon, authenticated;
            GRANT CREATE ON SCHEMA public TO keeper"
        ));
        database
    }

    fn sql(&self, sql: &str) -> String {
        self.0.sql("postgres", sql).expect(sql)
    }

    fn url(&self, role: &str) -> String {
        self.0.url("postgres").replace("postgres@", &format!("{role}@"))
    }

    /// Returns the warnings.
    fn migrate(&self, role: &str, arguments: &[&str]) -> String {
        let mut command = kvstore(&["migrate", "--storage", "postgres"]);
        command.args(["--database-url", &self.url(role)]).args(arguments);
        let output = run(command, b"");
        expect_exit(&output, 0);
        text(&output.stderr)
    }
}

#[track_caller]
fn assert_serves(node: &ServerProcess, status: &str) {
    expect_exit(&node.client(&["put", "k", "v"], b""), 0);
    assert_eq!(expect_exit(&node.client(&["get", "k"], b""), 0), "v");
    assert_eq!(node.health("/status"), status, "{}", node.health("/storage/problem"));
}

#[test]
fn new_tables_are_never_open() {
    let database = Database::start();
    database.sql(&format!("SET ROLE keeper; {OPEN_DEFAULTS}; CREATE TABLE neighbor ()"));

    let node = serve(&database.url("keeper"), &[]);
    assert_serves(&node, "healthy");
    assert_eq!(database.sql(OPEN_TABLES), "");
    for state in ["off", "on"] {
        assert_eq!(database.migrate("keeper", &["--changes", state]), "");
        assert_eq!(database.sql(OPEN_TABLES), "");
    }

    let kept = "SELECT has_table_privilege('other', 'kv', 'DELETE'),
        has_table_privilege('anon', 'neighbor', 'SELECT'),
        has_function_privilege('anon', 'kv_advance()', 'EXECUTE')";
    assert_eq!(database.sql(kept), "t|t|t");

    // The trigger shows that one transaction creates the tables and closes them.
    let database = Database::start();
    database.sql(&format!(
        "{OPEN_DEFAULTS}; CREATE TABLE revoked (top xid8);
        CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO public.revoked VALUES (pg_current_xact_id()); END';
        CREATE EVENT TRIGGER note ON ddl_command_end EXECUTE FUNCTION note()"
    ));
    database.migrate("postgres", &[]);
    assert_eq!(database.sql(OPEN_TABLES), "");
    assert_eq!(database.sql("SELECT count(DISTINCT top) FROM revoked"), "1");
}

#[test]
fn doctor_names_every_other_role_that_can_reach_the_tables() {
    let database = Database::start();
    database.sql(
        "CREATE ROLE anonymous; CREATE ROLE web_anon;
        SET ROLE keeper; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO anonymous, web_anon",
    );
    database.migrate("keeper", &[]);
    assert_eq!(database.sql("SELECT has_table_privilege('anonymous', 'kv', 'SELECT')"), "f");

    let ways = [
        (r#""Mixed Case""#, "GRANT SELECT ON kv TO NAME"),
        ("by_column", "GRANT SELECT (value) ON kv TO NAME"),
        ("by_feed", "GRANT SELECT ON kv_changes TO NAME"),
        ("by_inheritance", "GRANT web_anon TO NAME"),
        ("by_owner", "GRANT keeper TO NAME"),
        ("by_predefined", "GRANT pg_read_all_data TO NAME"),
        ("by_sequence", "GRANT UPDATE ON kv_revision TO NAME"),
        ("by_switching", "ALTER ROLE NAME NOINHERIT; GRANT web_anon TO NAME"),
        ("by_truncation", "GRANT TRUNCATE ON kv TO NAME"),
    ];
    for (role, sql) in ways {
        database.sql(&format!("CREATE ROLE {role}; {}", sql.replace("NAME", role)));
    }
    let names = ways.map(|(role, _)| role).join(", ");

    let report = check_lines(&doctor(&database.url("keeper"), &[]), 0);
    let expected =
        format!("tables: {names}, web_anon; so can these superusers or owners: postgres|");
    assert_has_check(&report, "roles|warning", &expected);

    database.sql(&format!("DROP OWNED BY {names}, web_anon; DROP ROLE {names}, web_anon"));
    let report = check_lines(&doctor(&database.url("postgres"), &[]), 0);
    assert_has_check(&report, "roles|ok", "superusers or owners: keeper|");
}

#[test]
fn functions_give_no_access() {
    let database = Database::start();
    database.sql(&format!("SET ROLE keeper; {OPEN_DEFAULTS}"));
    database.migrate("keeper", &[]);

    let attach_trigger = "CREATE TEMPORARY TABLE own (key text, revision int, prior int,
            value bytea, value_len int, version int, created_at int, updated_at int,
            expires_at int, media_type text);
        CREATE TRIGGER own AFTER INSERT ON own REFERENCING NEW TABLE new_rows
            EXECUTE FUNCTION kv_capture();
        INSERT INTO own VALUES ('k', 1, 0, 'v')";
    for sql in ["SELECT kv_advance()", attach_trigger] {
        let error = database.0.sql("postgres", &format!("SET ROLE anon; {sql}")).expect_err(sql);
        assert!(error.to_string().contains("permission denied"), "{error}");
    }
}

#[test]
fn existing_privileges_are_revoked_and_other_roles_keep_theirs() {
    let database = Database::start();
    database.migrate("keeper", &[]);
    database.sql("GRANT SELECT ON kv TO other WITH GRANT OPTION; GRANT other TO keeper");
    let pooler = PgBouncer::start(database.0.port(), PoolMode::Transaction, 4).expect("a pooler");

    let closers: [&dyn Fn(); 3] = [
        &|| assert_eq!(database.migrate("keeper", &[]), ""),
        &|| assert_serves(&serve(&database.url("keeper"), &["--migrate", "check"]), "healthy"),
        &|| assert_serves(&serve(&pooler.url("postgres"), &[]), "healthy"),
    ];
    let grants = [
        "GRANT ALL ON ALL TABLES IN SCHEMA public TO anon, authenticated",
        "GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO PUBLIC",
        "GRANT SELECT (key, value), UPDATE (value) ON kv TO anon",
        "CREATE TABLE IF NOT EXISTS kv_old () INHERITS (kv_meta); ALTER TABLE kv_old OWNER TO keeper;
         GRANT SELECT ON kv_old TO anon",
        "SET ROLE other; GRANT SELECT ON kv TO anon; GRANT SELECT (value) ON kv TO PUBLIC",
        "GRANT SELECT ON kv_requests TO anon WITH GRANT OPTION; SET ROLE anon;
         GRANT SELECT ON kv_requests TO authenticated, node",
    ];
    for (close, grant) in closers.iter().flat_map(|close| grants.map(|grant| (close, grant))) {
        database.sql(grant);
        assert_ne!(database.sql(OPEN_TABLES), "", "{grant}");
        close();
        assert_eq!(database.sql(OPEN_TABLES), "", "{grant}");
    }

    let kept = "SELECT has_table_privilege('other', 'kv', 'SELECT WITH GRANT OPTION'),
        has_table_privilege('node', 'kv_requests', 'SELECT')";
    assert_eq!(database.sql(kept), "t|t");
}

#[test]
fn node_that_cannot_revoke_serves_and_prints_sql_that_works() {
    let grant_all = |role: &str| {
        format!(
            "GRANT ALL ON ALL TABLES IN SCHEMA public TO {role};
            GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {role}"
        )
    };
    let cases = [
        ("node", grant_all("node, anon")),
        ("node", grant_all("PUBLIC")),
        ("node", grant_all("authenticated") + "; GRANT authenticated TO node"),
        ("keeper", "REVOKE ALL ON kv FROM keeper; GRANT ALL ON kv TO PUBLIC".into()),
        (
            "keeper",
            "GRANT ALL ON kv TO other WITH GRANT OPTION; SET ROLE other; GRANT ALL ON kv TO anon"
                .into(),
        ),
        ("keeper", "GRANT SELECT ON kv TO other; GRANT other TO anon".into()),
        (
            "keeper",
            "GRANT SELECT ON kv TO other; GRANT other TO anon; ALTER ROLE anon NOINHERIT".into(),
        ),
        ("keeper", "GRANT ALL ON kv_meta TO node; ALTER TABLE kv_meta OWNER TO anon".into()),
    ];

    // The nodes run together, because each one notices the repair only after some seconds.
    let repaired = cases.map(|(role, grant)| {
        let database = Database::start();
        database.migrate("keeper", &[]);
        database.sql(&grant);

        let node = serve(&database.url(role), &[]);
        assert_serves(&node, "degraded");
        let problem = node.health("/storage/problem").as_str().expect("a problem").to_owned();
        let (_, sql) = problem.split_once("superuser: ").expect(&problem);
        assert!(node.log().contains(sql), "{}", node.log());
        assert!(database.migrate(role, &[]).contains(sql), "{grant}");
        assert_has_check(&check_lines(&doctor(&database.url(role), &[]), 0), "rights|warning", sql);

        database.sql(sql);
        assert_eq!(database.sql(OPEN_TABLES), "", "{grant}");
        (database, node)
    });

    for (_, node) in &repaired {
        eventually("the node notices the repair", || node.health("/status") == "healthy");
        assert_serves(node, "healthy");
    }
}

#[test]
fn node_with_a_web_role_does_not_lock_itself_out() {
    let database = Database::start();
    database.sql("GRANT CREATE ON SCHEMA public TO anon");

    let node = serve(&database.url("anon"), &[]);
    assert_serves(&node, "degraded");
    assert!(node.log().contains("give the nodes a separate role"), "{}", node.log());
}
