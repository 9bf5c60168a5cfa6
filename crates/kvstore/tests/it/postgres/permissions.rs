//! Tests that a role from which PostgreSQL hides rows gets errors, and never an empty result.

use kvstore_testkit::{PgBouncer, PoolMode, PostgresOptions, PostgresServer};

use super::doctor::{assert_has_check, check_lines, doctor};
use crate::support::{
    resp_client::{LISTEN, RespClient},
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

const ENABLE: &str = "ALTER TABLE kv ENABLE ROW LEVEL SECURITY";
const DISABLE: &str = "ALTER TABLE kv DISABLE ROW LEVEL SECURITY";
/// The statements that hide rows, and those that show them again.
const RESTRICTIONS: [(&str, &str); 6] = [
    (ENABLE, DISABLE),
    (
        "ALTER TABLE kv ENABLE ROW LEVEL SECURITY; CREATE POLICY some_rows ON kv USING (key < 'b')",
        "ALTER TABLE kv DISABLE ROW LEVEL SECURITY; DROP POLICY some_rows ON kv",
    ),
    (
        "ALTER TABLE kv OWNER TO narrow; ALTER TABLE kv ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
        "ALTER TABLE kv NO FORCE ROW LEVEL SECURITY, DISABLE ROW LEVEL SECURITY, OWNER TO postgres; \
         GRANT ALL ON kv TO narrow",
    ),
    (
        "ALTER TABLE kv_meta ENABLE ROW LEVEL SECURITY, OWNER TO postgres; ALTER TABLE kv ENABLE ROW LEVEL SECURITY",
        "ALTER TABLE kv_meta DISABLE ROW LEVEL SECURITY; ALTER TABLE kv DISABLE ROW LEVEL SECURITY",
    ),
    (
        "ALTER TABLE kv ENABLE ROW LEVEL SECURITY; CREATE POLICY writes ON kv FOR INSERT WITH CHECK (true)",
        "ALTER TABLE kv DISABLE ROW LEVEL SECURITY; DROP POLICY writes ON kv",
    ),
    ("REVOKE USAGE ON SCHEMA public FROM PUBLIC", "GRANT USAGE ON SCHEMA public TO PUBLIC"),
];
const COMMANDS: [&str; 9] = [
    "GET kept",
    "MGET kept other",
    "EXISTS kept",
    "KEYS *",
    "SCAN 0",
    "DBSIZE",
    "DEL kept",
    "SET kept lost NX",
    "INCR kept",
];

/// A database whose sessions all have the role `narrow`, which does not own the tables.
struct NarrowDatabase {
    _pooler: Option<PgBouncer>,
    postgres: PostgresServer,
    url: String,
    pooling: &'static str,
}

impl NarrowDatabase {
    fn start(pooling: &'static str) -> Self {
        let postgres =
            PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
        let direct = postgres.url("postgres");
        expect_exit(
            &run(kvstore(&["migrate", "--storage", "postgres", "--database-url", &direct]), b""),
            0,
        );
        let pooler = (pooling == "transaction").then(|| {
            PgBouncer::start(postgres.port(), PoolMode::Transaction, 4).expect("PgBouncer starts")
        });
        let url = pooler.as_ref().map_or(direct, |pooler| pooler.url("postgres"));
        let database = Self { _pooler: pooler, postgres, url, pooling };
        database.sql(
            "CREATE ROLE narrow; GRANT ALL ON ALL TABLES IN SCHEMA public TO narrow; \
             GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO narrow; ALTER ROLE postgres SET role = narrow",
        );
        database
    }

    fn sql(&self, sql: &str) {
        self.postgres.sql("postgres", &format!("SET ROLE NONE; {sql}")).expect("the SQL succeeds");
    }

    fn command(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = kvstore(arguments);
        command.args(["--storage", "postgres", "--database-url", &self.url]);
        command.args(["--database-pooling", self.pooling]);
        command
    }

    fn serve(&self) -> ServerProcess {
        let mut command = self.command(&["serve", "--listen", "127.0.0.1:0"]);
        command.args(LISTEN);
        ServerProcess::start_command(command)
    }

    fn doctor(&self, code: i32) -> String {
        check_lines(&doctor(&self.url, &["--database-pooling", self.pooling]), code)
    }
}

fn wait_until_served(server: &ServerProcess) {
    eventually("the key is served", || {
        RespClient::connect(server).try_query("GET kept").is_ok_and(|reply| reply == "1")
    });
}

/// A node that cannot serve may close the connection instead of replying.
fn is_refused(server: &ServerProcess, command: &str) -> bool {
    RespClient::connect(server).try_query(command).ok().is_none_or(|reply| reply.starts_with('-'))
}

fn hidden_rows_cause_errors(pooling: &'static str) {
    let database = NarrowDatabase::start(pooling);
    let server = database.serve();
    assert_eq!(RespClient::connect(&server).query("SET kept 1"), "+OK");
    // The first failure closes the pool, so each command must also be the first to meet the change.
    for command in COMMANDS {
        database.sql(ENABLE);
        assert!(is_refused(&server, command), "{command}");
        database.sql(DISABLE);
        wait_until_served(&server);
    }
    for (restrict, allow) in RESTRICTIONS {
        database.sql(restrict);
        for path in ["kv/kept/", "kv/"] {
            let response = server.http_get(&format!("/kv-store/v1/{path}"));
            assert!(response.starts_with("HTTP/1.1 503"), "{restrict}: {response}");
        }
        eventually("health reports it", || server.health("/status") == "unhealthy");
        assert_has_check(&database.doctor(1), "rights|problem", "hidden from the role narrow");
        for arguments in [&["serve", "--listen", "127.0.0.1:0"][..], &["migrate"]] {
            let output = run(database.command(arguments), b"");
            assert!(!output.status.success(), "{restrict}: {output:?}");
            assert!(text(&output.stderr).contains("would appear to be missing"), "{output:?}");
        }
        database.sql(allow);
        wait_until_served(&server);
    }
}

#[test]
fn hidden_rows_cause_errors_in_a_session() {
    hidden_rows_cause_errors("session");
}

#[test]
fn hidden_rows_cause_errors_behind_a_transaction_pooler() {
    hidden_rows_cause_errors("transaction");
}

#[test]
fn policy_that_allows_every_row_is_accepted_until_it_changes() {
    for pooling in ["session", "transaction"] {
        let database = NarrowDatabase::start(pooling);
        database.sql(&format!("{ENABLE}; CREATE POLICY every_row ON kv TO narrow USING (true)"));
        let server = database.serve();
        assert_eq!(RespClient::connect(&server).query("SET kept 1; GET kept"), "+OK; 1");
        assert_has_check(&database.doctor(0), "rights|ok", "");
        database.sql("DROP POLICY every_row ON kv");
        eventually("the node notices", || is_refused(&server, "GET kept"));
    }
}

#[test]
fn doctor_warns_about_roles_for_anonymous_users() {
    let database = NarrowDatabase::start("session");
    database.sql("CREATE ROLE anon; GRANT SELECT (key, value) ON kv TO anon");
    assert_has_check(&database.doctor(0), "rights|warning", "are open to anon");
}
