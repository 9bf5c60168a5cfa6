//! Tests the cases in which routing to Citus workers is refused. They need no Citus.

use kvstore_testkit::{FAKE_CITUS_CATALOG, PgBouncer, PoolMode, PostgresServer};

use super::doctor::{assert_has_check, check_lines, doctor};
use crate::support::running::{expect_exit, kvstore, run, text};

fn refusal(url: &str, arguments: &[&str]) -> String {
    let mut command = kvstore(arguments);
    command.args(["--storage", "postgres", "--database-url", url, "--listen", "127.0.0.1:0"]);
    let output = run(command, b"");
    expect_exit(&output, 2);
    text(&output.stderr)
}

#[test]
fn routing_is_refused_with_its_reason() {
    const ROUTING: &str = "--database-routing=workers";
    let postgres = PostgresServer::shared().expect("a server");
    let url = postgres.create_database().expect("a database");
    let name = url.rsplit('/').next().expect("a name");

    let old_citus =
        format!("{FAKE_CITUS_CATALOG}; ALTER DATABASE {name} SET citus.version = '12.1.0'");
    let marker = "INSERT INTO refinery_schema_history VALUES \
        (7, 'worker_routing', '2027-01-01T00:00:00Z', '0')";
    for (change, arguments, reason) in [
        ("", &["serve", ROUTING, "--database-pooling=transaction"][..], "--database-pooling"),
        ("", &["serve", ROUTING, "--redis-url=redis://127.0.0.1:1"], "a Redis cache"),
        ("", &["migrate", ROUTING], "migrate --distribute"),
        ("", &["serve", ROUTING], "the store does not route"),
        (&old_citus, &["migrate", ROUTING], "has Citus 12.1.0, but only 13.2.2"),
        (marker, &["serve", ROUTING], "has Citus 12.1.0, but only 13.2.2"),
        ("", &["serve"], "needs --database-routing workers"),
    ] {
        postgres.sql(name, change).expect(change);
        let output = refusal(&url, arguments);
        assert!(output.contains(reason), "{arguments:?}: {output}");
    }
}

#[test]
fn routing_through_a_pooler_needs_the_override() {
    const ROUTING: &str = "--database-routing=workers";
    let postgres = PostgresServer::shared().expect("a server");
    let pooler = PgBouncer::start(postgres.port(), PoolMode::Session, 4).expect("a pooler");
    let database = postgres.create_database().expect("a database");
    let url = pooler.url(database.rsplit('/').next().expect("a name"));

    for arguments in
        [&["serve", ROUTING][..], &["migrate", ROUTING], &["migrate", "--distribute", ROUTING]]
    {
        let output = refusal(&url, arguments);
        assert!(output.contains("--database-pooling session"), "{arguments:?}: {output}");
    }
    let report = check_lines(&doctor(&url, &[ROUTING]), 1);
    assert_has_check(&report, "database|problem", "--database-pooling session");

    let output = refusal(&url, &["serve", ROUTING, "--database-pooling=session"]);
    assert!(output.contains("the store does not route"), "{output}");
}
