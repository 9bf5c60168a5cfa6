//! Tests that a new database has field TTLs, and that an existing one gets them only from
//! `kvstore migrate --enable-field-ttls`.

use kvstore_testkit::{PgBouncer, PoolMode, PostgresServer};

use super::pooler::serve;
use crate::support::{
    backend::TestDatabase,
    resp_client::{LISTEN, RespClient, assert_starts_with},
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

const ENABLE: &str = "--enable-field-ttls";
const SCHEMA_VERSION: &str = "SELECT max(version) FROM refinery_schema_history";

/// Tries to give a field a TTL, and returns the reply.
pub(super) fn expire_field(node: &ServerProcess) -> String {
    let mut client = RespClient::connect(node);
    assert_starts_with(&client.query("HSET h f v"), ":");
    client.query("HEXPIRE h 100000 FIELDS 1 f")
}

#[track_caller]
pub(super) fn assert_refuses_field_ttls(node: &ServerProcess) {
    let reply = expire_field(node);
    assert!(reply.starts_with("-ERR") && reply.contains(ENABLE), "{reply}");

    for command in ["FUNCTION LOAD code", "FUNCTION LIST", "FCALL f 0", "FCALL_RO f 0"] {
        let reply = RespClient::connect(node).query(command);
        assert!(reply.starts_with("-ERR") && reply.contains(ENABLE), "{command}: {reply}");
    }
    // An export knows that such a store has no libraries.
    expect_exit(&node.client(&["export"], b""), 0);
}

/// Creates the tables of the last version without field TTLs.
pub(crate) fn existing_database() -> TestDatabase {
    let database = TestDatabase::create();
    expect_exit(&database.migrate(&[]), 0);
    database.sql(
        "DELETE FROM refinery_schema_history WHERE version = 6; \
         DELETE FROM kv_meta WHERE name = 'field_ttls'",
    );
    database
}

#[test]
fn new_database_has_field_ttls_however_it_is_created() {
    for migration in [None, Some(&[][..]), Some(&[ENABLE][..])] {
        let database = TestDatabase::create();
        if let Some(flags) = migration {
            expect_exit(&database.migrate(flags), 0);
        }
        assert_eq!(expire_field(&database.start_node(&LISTEN)), "[:1]", "{migration:?}");
        assert_eq!(database.sql(SCHEMA_VERSION), "6", "{migration:?}");
    }
}

#[test]
fn running_nodes_get_field_ttls_only_from_the_explicit_step() {
    let database = existing_database();
    let restricted_url = database.create_role("field_ttl_node");
    let port = PostgresServer::shared().expect("PostgreSQL starts").port();
    let pooler = PgBouncer::start(port, PoolMode::Transaction, 4).expect("a pooler");
    let pooled_url = pooler.url(database.url.rsplit('/').next().expect("a name"));

    let nodes = [
        serve(&database.url, &LISTEN),
        serve(&restricted_url, &LISTEN),
        serve(&restricted_url, &[&LISTEN[..], &["--migrate", "check"]].concat()),
        serve(&pooled_url, &[&LISTEN[..], &["--database-pooling", "transaction"]].concat()),
    ];
    assert_eq!(expect_exit(&database.migrate(&[]), 0), "the tables are up to date\n");
    nodes.iter().for_each(assert_refuses_field_ttls);

    let as_restricted_role =
        kvstore(&["migrate", ENABLE, "--storage", "postgres", "--database-url", &restricted_url]);
    let denied = run(as_restricted_role, b"");
    expect_exit(&denied, 2);
    assert!(text(&denied.stderr).contains("with a role that"), "{}", text(&denied.stderr));
    assert_eq!(database.sql(SCHEMA_VERSION), "5");

    for summary in ["1 migration ran", "the tables are up to date"] {
        let printed = expect_exit(&database.migrate(&[ENABLE]), 0);
        assert_eq!(printed, format!("{summary}\nfield TTLs are enabled\n"));
    }
    for node in &nodes {
        eventually("the node notices the step", || expire_field(node) == "[:1]");
    }
    assert_eq!(expire_field(&serve(&restricted_url, &LISTEN)), "[:1]");
}

#[test]
fn repairing_the_functions_does_not_enable_field_ttls() {
    let database = existing_database();
    database.sql("DROP FUNCTION kv_capture, kv_advance CASCADE");

    assert_refuses_field_ttls(&database.start_node(&LISTEN));
    assert_eq!(database.sql(SCHEMA_VERSION), "5");
}

#[test]
fn doctor_names_the_step_until_it_has_run() {
    let database = existing_database();
    let diagnose =
        || text(&run(kvstore(&[&["doctor"], &database.flags()[..]].concat()), b"").stdout);
    assert!(diagnose().contains(ENABLE), "{}", diagnose());

    expect_exit(&database.migrate(&[ENABLE]), 0);
    assert!(diagnose().contains("schema 6 is up to date"), "{}", diagnose());
}
