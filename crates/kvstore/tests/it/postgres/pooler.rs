//! Tests nodes behind a real PgBouncer, which can assign each
//! transaction to a different connection.

use std::time::Duration;

use bytes::Bytes;
use kvstore_client::{Client, ClientError, Entry, PutOptions, WriteOutcome};
use kvstore_testkit::{PgBouncer, PoolMode, PostgresOptions, PostgresServer, TestCa};
use kvstore_types::{Condition, Key};
use serde_json::Value;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

/// The size of the pooler's connection pool, which is smaller than the number of connections that
/// the nodes open.
const CONNECTIONS: u16 = 4;
/// The number of writer tasks that run alongside the benchmark load. Each one runs `ROUNDS`
/// iterations.
const TASKS: usize = 12;
const ROUNDS: usize = 40;
/// The time limit for the writer tasks.
const DEADLINE: Duration = Duration::from_secs(120);

pub(super) fn serve(url: &str, extra_arguments: &[&str]) -> ServerProcess {
    let mut command = kvstore(&[
        "serve",
        "--storage",
        "postgres",
        "--listen",
        "127.0.0.1:0",
        "--database-url",
        url,
    ]);
    command.args(extra_arguments);
    ServerProcess::start_command(command)
}

/// Runs SQL with `psql` through the pooler and returns the output.
fn query_through_pooler(postgres: &PostgresServer, url: &str, sql: &str) -> String {
    let output = postgres
        .tool("psql")
        .expect("psql")
        .args(["-X", "-A", "-t", "-c", sql, url])
        .output()
        .expect("psql runs");
    expect_exit(&output, 0).trim().to_owned()
}

/// The writes that were acknowledged to one task, which are verified after the load ends.
struct AcknowledgedWrites {
    /// The task's keys and their values.
    entries: Vec<(Key, Bytes)>,
    /// The number of times that the task incremented the shared counter.
    increments: u64,
}

/// Returns whether `error` is a 503 that guarantees that nothing was applied. Such errors are
/// expected under heavy load.
fn is_overload_rejection(error: &ClientError) -> bool {
    error.status() == Some(503) && error.outcome() == WriteOutcome::NotApplied
}

/// Reads a key, retrying while the server responds with 503.
async fn read(client: &Client, name: &Key) -> Option<Entry> {
    loop {
        match client.get(name).await {
            Err(error) if error.status() == Some(503) => {}
            result => return result.expect("a response"),
        }
    }
}

fn key(name: &str) -> Key {
    Key::new(name).expect("a key")
}

/// Writes keys that belong to this task, reads each one back through the next node, and increments
/// a counter that all tasks share.
async fn write_and_count(task: usize, urls: Vec<String>) -> AcknowledgedWrites {
    let client = |node: usize| {
        Client::new(urls.get(node % urls.len()).expect("a node"), None)
            .expect("a client")
            .with_retries(kvstore_client::Retries::KeyedWrites)
    };
    let (node_client, next_node_client) = (client(task), client(task + 1));
    let mut acknowledged = AcknowledgedWrites { entries: Vec::new(), increments: 0 };
    for round in 0..ROUNDS {
        let (name, value) =
            (key(&format!("own-{task}-{round}")), Bytes::from(format!("{task} {round}")));
        match node_client.put(&name, value.clone(), &PutOptions::default()).await {
            Ok(put) => {
                assert_eq!((put.created, put.entry.version), (true, 1), "{name} must be new");
                let found = read(&next_node_client, &name).await.and_then(|entry| entry.value);
                assert_eq!(
                    found.as_ref(),
                    Some(&value),
                    "the acknowledged write of {name} must be visible"
                );
                acknowledged.entries.push((name, value));
            }
            Err(error) => assert!(is_overload_rejection(&error), "{name}: {error}"),
        }
        let count = read(&node_client, &key("count")).await.expect("the counter exists");
        let number: u64 = text(&count.value.unwrap_or_default()).parse().expect("a number");
        let options = PutOptions {
            condition: Some(Condition::Revision(count.revision)),
            ..PutOptions::default()
        };
        match next_node_client
            .put(&key("count"), Bytes::from((number + 1).to_string()), &options)
            .await
        {
            Ok(_) => acknowledged.increments += 1,
            Err(ClientError::ConditionFailed { .. }) => {}
            Err(error) => assert!(is_overload_rejection(&error), "the counter: {error}"),
        }
    }
    acknowledged
}

/// Runs the writer tasks and asserts that every response is valid and that no acknowledged write is
/// lost.
async fn run_writers_and_verify(urls: Vec<String>) {
    let last_node_client = Client::new(urls.last().expect("a node"), None)
        .expect("a client")
        .with_retries(kvstore_client::Retries::KeyedWrites);
    last_node_client
        .put(&key("count"), Bytes::from_static(b"0"), &PutOptions::default())
        .await
        .expect("a response");
    let tasks: Vec<_> =
        (0..TASKS).map(|task| tokio::spawn(write_and_count(task, urls.clone()))).collect();
    let mut increments = 0;
    for task in tasks {
        let acknowledged = task.await.expect("a task");
        assert!(!acknowledged.entries.is_empty(), "all writes of a task were rejected");
        increments += acknowledged.increments;
        for (name, value) in acknowledged.entries {
            assert_eq!(
                read(&last_node_client, &name).await.and_then(|entry| entry.value),
                Some(value),
                "the final value of {name}"
            );
        }
    }
    let count = read(&last_node_client, &key("count")).await.expect("the counter exists");
    assert_eq!(
        text(&count.value.unwrap_or_default()),
        increments.to_string(),
        "the counter must equal the number of acknowledged increments"
    );
    assert_eq!(count.version, increments + 1, "the number of writes to the counter");
}

#[test]
fn nodes_share_pooled_connections_and_leave_no_session_state() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let pooler =
        PgBouncer::start(postgres.port(), PoolMode::Transaction, CONNECTIONS).expect("a pooler");
    let database = postgres.create_database().expect("a database");
    let url = pooler.url(database.rsplit('/').next().expect("a name"));
    // Start the nodes concurrently, so that they race to create the tables.
    let nodes = std::thread::scope(|scope| {
        let started: Vec<_> = (0..3).map(|_| scope.spawn(|| serve(&url, &[]))).collect();
        started.into_iter().map(|node| node.join().expect("a node")).collect::<Vec<_>>()
    });
    let urls: Vec<_> = nodes.iter().map(|node| node.url.clone()).collect();
    let load: Vec<_> = std::thread::scope(|scope| {
        let workloads = ["a", "f", "e"];
        let running: Vec<_> = nodes
            .iter()
            .zip(workloads)
            .map(|(node, workload)| {
                scope.spawn(move || {
                    let load = [
                        "bench",
                        "--workload",
                        workload,
                        "--prefix",
                        workload,
                        "--records",
                        "300",
                        "--seconds",
                        "3",
                        "--connections",
                        "16",
                    ];
                    node.client(&[&load[..], &["-o", "json"]].concat(), b"")
                })
            })
            .collect();
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            tokio::time::timeout(DEADLINE, run_writers_and_verify(urls))
                .await
                .expect("the writers finish in time")
        });
        running
            .into_iter()
            .map(|load| load.join().expect("the benchmark thread does not panic"))
            .collect()
    });
    for output in &load {
        let report: Value = serde_json::from_str(&expect_exit(output, 0)).expect("JSON");
        let count = |name: &str| report[name].as_u64().expect("a number");
        // On a busy machine, a few requests may be rejected with 503.
        assert!(count("operations") > 100 * count("errors"), "{report}: {}", text(&output.stderr));
    }
    let [first, second, third] = &nodes[..] else { panic!("three nodes were started") };
    expect_exit(&first.client(&["put", "k", "v", "--idempotency-key", "once"], b""), 0);
    expect_exit(&second.client(&["put", "k", "v", "--idempotency-key", "once"], b""), 0);
    assert_eq!(expect_exit(&third.client(&["get", "k"], b""), 0), "v");
    let version = expect_exit(&third.client(&["get", "k", "-o", "json"], b""), 0);
    assert!(
        version.contains("\"version\": 1") || version.contains("\"version\":1"),
        "an idempotent retry was applied twice: {version}"
    );
    for _ in 0..CONNECTIONS {
        let leftovers_query = "SELECT count(*) || ' ' || current_setting('statement_timeout') \
            FROM pg_prepared_statements";
        assert_eq!(
            query_through_pooler(&postgres, &url, leftovers_query),
            "0 0",
            "prepared statements or settings were left on a shared connection"
        );
    }
    let locks_query = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
    assert_eq!(
        query_through_pooler(&postgres, &url, locks_query),
        "0",
        "an advisory lock is still held"
    );
    for node in nodes {
        node.stop();
    }
}

#[test]
fn commits_are_synchronous_even_if_the_role_disables_it() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let pooler =
        PgBouncer::start(postgres.port(), PoolMode::Transaction, CONNECTIONS).expect("a pooler");
    let database = postgres.create_database().expect("a database");
    let name = database.rsplit('/').next().expect("a name");
    postgres
        .sql("postgres", "ALTER ROLE postgres SET synchronous_commit = off")
        .expect("a setting");
    let node = serve(&pooler.url(name), &[]);
    // A trigger records the settings of the writing transaction.
    let seen = "CREATE TABLE seen (setting text, timeout text); CREATE FUNCTION see() RETURNS \
        trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO seen VALUES \
        (current_setting('synchronous_commit'), current_setting('statement_timeout')); RETURN \
        NULL; END $$; CREATE TRIGGER see AFTER INSERT ON kv FOR EACH STATEMENT EXECUTE FUNCTION \
        see()";
    postgres.sql(name, seen).expect("a trigger");
    expect_exit(&node.client(&["put", "k", "v"], b""), 0);
    assert_eq!(
        postgres.sql(name, "SELECT DISTINCT setting, timeout FROM seen").expect("a result"),
        "on|30s"
    );
    node.stop();
}

#[test]
fn session_pooling_needs_no_setting_and_unknown_modes_are_rejected() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let pooler = PgBouncer::start(postgres.port(), PoolMode::Session, 20).expect("a pooler");
    let database = postgres.create_database().expect("a database");
    let node = serve(&pooler.url(database.rsplit('/').next().expect("a name")), &[]);
    expect_exit(&node.client(&["put", "k", "v"], b""), 0);
    assert_eq!(expect_exit(&node.client(&["get", "k"], b""), 0), "v");
    node.stop();
    let output = run(
        kvstore(&[
            "serve",
            "--storage",
            "postgres",
            "--database-url",
            "postgres://u@h/d",
            "--database-pooling",
            "statement",
        ]),
        b"",
    );
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr).contains("`session` or `transaction`"),
        "{}",
        text(&output.stderr)
    );
}

#[test]
fn log_explains_a_wrong_override() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let pooler =
        PgBouncer::start(postgres.port(), PoolMode::Transaction, CONNECTIONS).expect("a pooler");
    let database = postgres.create_database().expect("a database");
    let url = pooler.url(database.rsplit('/').next().expect("a name"));
    let session = ["--database-pooling", "session"];
    let (one, other) = (serve(&url, &session), serve(&url, &session));
    eventually("a node reports a missing prepared statement", || {
        for node in [&one, &other] {
            let load = [
                "bench",
                "--prefix",
                "x",
                "--records",
                "20",
                "--operations",
                "200",
                "--connections",
                "16",
            ];
            node.client(&load, b"");
        }
        let advice = "the database is behind a pooler in transaction mode; set --database-pooling \
            transaction";
        one.log().contains(advice) || other.log().contains(advice)
    });
}

#[test]
fn other_clients_inherit_nothing_from_any_command() {
    const STATE: &str = "SELECT name, setting FROM pg_settings WHERE source = 'session' \
        UNION ALL SELECT name, statement FROM pg_prepared_statements \
        UNION ALL SELECT locktype, mode FROM pg_locks WHERE locktype = 'advisory' \
            AND pid = pg_backend_pid() ORDER BY 1";
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    // With one server connection, every client gets the same session.
    let pooler = PgBouncer::start(postgres.port(), PoolMode::Transaction, 1).expect("a pooler");
    let database = postgres.create_database().expect("a database");
    let url = pooler.url(database.rsplit('/').next().expect("a name"));
    let state = || query_through_pooler(&postgres, &format!("{url}?application_name="), STATE);
    let before = state();

    for arguments in ["migrate", "migrate --changes off", "migrate --changes on", "doctor"] {
        let mut command = kvstore(&Vec::from_iter(arguments.split(' ')));
        command.args(["--storage", "postgres", "--listen", "127.0.0.1:0", "--database-url", &url]);
        expect_exit(&run(command, b""), 0);
        assert_eq!(state(), before, "{arguments}");
    }

    let node = serve(&url, &[]);
    for arguments in [&["put", "k", "v"][..], &["get", "k"], &["list"], &["delete", "k"]] {
        assert_eq!(state(), before, "before {arguments:?}");
        expect_exit(&node.client(arguments, b""), 0);
    }
    node.stop();
    assert_eq!(state(), before);
}

#[test]
fn only_a_pooler_is_taken_for_one() {
    let authority = TestCa::new().expect("a CA");
    let certificate = authority.issue(&["localhost"]).ok();
    let postgres = PostgresServer::start(PostgresOptions { certificate, ..Default::default() })
        .expect("PostgreSQL starts");
    let direct = postgres.url("postgres");
    let poolers = [PoolMode::Session, PoolMode::Transaction]
        .map(|mode| PgBouncer::start(postgres.port(), mode, 20).expect("a pooler"));
    let socket =
        format!("host={} port={} user=postgres", postgres.socket_dir().display(), postgres.port());

    for (url, has_pooler) in [
        (format!("{direct}?sslmode=disable"), false),
        (format!("{direct}?sslmode=require"), false),
        (direct, false),
        (socket, false),
        (poolers[0].url("postgres"), true),
        (poolers[1].url("postgres"), true),
    ] {
        let log = serve(&url, &[]).stop();
        assert_eq!(log.contains("behind a connection pooler"), has_pooler, "{url}: {log}");
    }
}
