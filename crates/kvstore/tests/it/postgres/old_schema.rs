//! Tests the upgrade of a database with schema 5, on which version 0.2.0 could still run.

use crate::support::{
    backend::TestDatabase,
    resp_client::{LISTEN, RespClient, assert_starts_with},
    running::{ServerProcess, expect_exit, kvstore, run, text},
};

const SCHEMA_VERSION: &str = "SELECT max(version) FROM refinery_schema_history";

/// Undoes the migration to schema 6, which only inserts a row.
pub(super) const RETURN_TO_SCHEMA_5: &str = "DELETE FROM refinery_schema_history WHERE version = 6; \
    DELETE FROM kv_meta WHERE name = 'field_ttls'";

/// Tries to give a field a TTL, and returns the reply.
fn expire_field(node: &ServerProcess) -> String {
    let mut client = RespClient::connect(node);
    assert_starts_with(&client.query("HSET h f v"), ":");
    client.query("HEXPIRE h 100000 FIELDS 1 f")
}

fn database_with_schema_5() -> TestDatabase {
    let database = TestDatabase::create();
    expect_exit(&database.migrate(&[]), 0);
    database.sql(RETURN_TO_SCHEMA_5);
    database
}

#[test]
fn startup_of_the_owner_migrates_the_schema() {
    let database = database_with_schema_5();

    assert_eq!(expire_field(&database.start_node(&LISTEN)), "[:1]");
    assert_eq!(database.sql(SCHEMA_VERSION), "6");
}

#[test]
fn node_that_may_not_migrate_names_the_command_and_starts_after_it() {
    let database = database_with_schema_5();
    let restricted_url = database.create_role("schema_5_node");
    let serve = |url: &str, migration: &str| {
        let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
        command.args(["--database-url", url, "--migrate", migration]).args(LISTEN);
        command
    };
    let nodes = [(&restricted_url, "run"), (&restricted_url, "check"), (&database.url, "check")];

    for (url, migration) in nodes {
        let refusal = run(serve(url, migration), b"");
        expect_exit(&refusal, 2);
        assert!(text(&refusal.stderr).contains("kvstore migrate"), "{}", text(&refusal.stderr));
    }
    assert_eq!(database.sql(SCHEMA_VERSION), "5");

    for summary in ["1 migration ran\n", "the tables are up to date\n"] {
        assert_eq!(expect_exit(&database.migrate(&[]), 0), summary);
    }
    for (url, migration) in nodes {
        assert_eq!(expire_field(&ServerProcess::start_command(serve(url, migration))), "[:1]");
    }
}

#[test]
fn doctor_reports_the_missing_migration_until_it_has_run() {
    let database = database_with_schema_5();
    let diagnose =
        || text(&run(kvstore(&[&["doctor"], &database.flags()[..]].concat()), b"").stdout);
    assert!(diagnose().contains("found schema 5, but this version needs 6"), "{}", diagnose());

    expect_exit(&database.migrate(&[]), 0);
    assert!(diagnose().contains("schema 6 is up to date"), "{}", diagnose());
}
