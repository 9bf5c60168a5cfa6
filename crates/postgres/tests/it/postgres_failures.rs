//! Tests the errors that the PostgreSQL store returns when the database is stopped, killed, or
//! disconnected during a commit.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use kvstore_postgres::{PostgresConfig, open_postgres};
use kvstore_storage::{RejectionReason, Store, StoreError, StoreState};
use kvstore_testkit::{PostgresOptions, PostgresServer, Proxy, SyncMode};
use kvstore_types::{
    Consistency, IdempotencyKey, Item, Key, Mutation, Outcome, Projection, WriteBatch,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};

pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(4)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime
        .block_on(async { timeout(DEADLINE * 2, test).await.expect("the test finishes in time") });
}

/// Returns the PostgreSQL cluster that the tests share.
pub(crate) async fn cluster() -> Arc<PostgresServer> {
    tokio::task::spawn_blocking(PostgresServer::shared).await.expect("a task").expect("a cluster")
}

pub(crate) async fn open(url: &str) -> Arc<dyn Store> {
    open_postgres(PostgresConfig::from_url(url).expect("a URL")).await.expect("a store")
}

pub(crate) fn key(text: &str) -> Key {
    Key::new(text).expect("a key")
}

pub(crate) fn put(name: &str, value: &str) -> Arc<WriteBatch> {
    let mutation =
        Mutation::Put { value: Bytes::copy_from_slice(value.as_bytes()).into(), ttl: None };
    Arc::new(WriteBatch::one(Item { key: key(name), mutation, condition: None }, None))
}

pub(crate) async fn value(store: &dyn Store, name: &str) -> Result<Option<String>, StoreError> {
    let read = store.read(&key(name), Projection::Full, Consistency::Linearizable).await?;
    Ok(read.and_then(|entry| entry.value).map(|value| String::from_utf8_lossy(&value).into_owned()))
}

/// Retries a write until it is applied.
async fn wait_until_writable(store: &dyn Store, name: &str) {
    let applied = async {
        while !matches!(store.write(put(name, "1")).await, Ok(Outcome::Applied(_))) {
            kvstore_testkit::pause().await
        }
    };
    timeout(DEADLINE, applied).await.expect("writes resume");
}

#[test]
fn store_survives_database_crash_without_data_loss_or_restart() {
    run(async {
        let options = PostgresOptions { sync_mode: SyncMode::On, ..PostgresOptions::default() };
        let postgres = Arc::new(
            tokio::task::spawn_blocking(|| PostgresServer::start(options))
                .await
                .expect("a task")
                .expect("a cluster"),
        );
        let store = open(&postgres.create_database().expect("a database")).await;
        let mut write_results = Vec::new();
        for round in 0..3 {
            let writers: Vec<_> = (0..8)
                .map(|task| {
                    let store = Arc::clone(&store);
                    tokio::spawn(async move {
                        let mut results = Vec::new();
                        for number in 0.. {
                            let name = format!("{round}-{task}-{number:05}");
                            let result = store.write(put(&name, "x")).await.map(drop);
                            let done = result.is_err();
                            results.push((name, result));
                            if done {
                                break;
                            }
                        }
                        results
                    })
                })
                .collect();
            let last = format!("{round}-0-00050");
            while value(&*store, &last).await.expect("the database is up").is_none() {
                kvstore_testkit::pause().await;
            }
            let server = Arc::clone(&postgres);
            let stop_database = move || if round == 1 { server.stop() } else { server.kill() };
            tokio::task::spawn_blocking(stop_database)
                .await
                .expect("a task")
                .expect("the database stops");
            for writer in writers {
                write_results.extend(writer.await.expect("a writer"));
            }
            assert!(
                store.probe().await.is_err_and(|error| error.is_retryable()),
                "probing an unavailable database returns a retryable error"
            );
            assert_eq!(store.status().state, StoreState::Unreachable);
            let rejected =
                store.write(put("refused", "x")).await.expect_err("the write is rejected");
            assert_eq!(
                rejected.rejection_reason(),
                Some(RejectionReason::DatabaseUnavailable),
                "{rejected}"
            );
            let server = Arc::clone(&postgres);
            tokio::task::spawn_blocking(move || server.restart())
                .await
                .expect("a task")
                .expect("the database restarts");
            wait_until_writable(&*store, &format!("back-{round}")).await;
            assert_eq!(store.status().state, StoreState::Ready);
        }
        for (name, result) in write_results {
            let found = value(&*store, &name).await.expect("a read").is_some();
            match result {
                Ok(()) => assert!(found, "{name} was acknowledged but was lost"),
                Err(error) if error.is_not_applied() => {
                    assert!(!found, "{name} exists although its write failed with {error}")
                }
                Err(_) => {}
            }
        }
        assert_eq!(value(&*store, "refused").await.expect("a read"), None);
    });
}

/// The proxy's default mode, which passes everything through.
pub(crate) const FORWARD: u8 = 0;
/// Closes the connection before the next COMMIT reaches the database.
const COMMIT_LOST: u8 = 1;
/// Closes the connection after the next COMMIT has reached the database.
const COMMIT_SENT: u8 = 2;
/// Closes the connection before the next statement that contains `MARKER` reaches the database.
const STATEMENT_LOST: u8 = 3;
/// Closes the connection after the next statement that contains `MARKER` has reached the database.
const STATEMENT_SENT: u8 = 4;
/// Keeps the connection open but corrupts the next BEGIN, so that the database rejects it.
const BEGIN_CORRUPTED: u8 = 5;
/// Keeps the connection open but holds back data for the database, starting with the next chunk
/// that contains `MARKER`.
pub(crate) const HOLD: u8 = 6;
/// The proxy is holding back data until the mode is set to `FORWARD` again.
pub(crate) const HELD: u8 = 7;
/// A value by which the proxy recognizes the statement to intercept.
pub(crate) const MARKER: &str = "cut-off-here";

/// Opens a store that runs no transactions in the background, because the proxy could intercept
/// those instead of the test's write.
async fn open_without_maintenance(url: &str) -> Arc<dyn Store> {
    let mut config = PostgresConfig::from_url(url).expect("a URL");
    config.reclaim_every = None;
    open_postgres(config).await.expect("a store")
}

/// Starts a proxy in front of the database and returns its port.
pub(crate) async fn proxy(database: u16, mode: Arc<AtomicU8>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let mode = Arc::clone(&mode);
            tokio::spawn(async move {
                let server = TcpStream::connect(("127.0.0.1", database)).await?;
                relay(client, server, &mode).await
            });
        }
    });
    port
}

async fn relay(
    mut client: TcpStream,
    mut server: TcpStream,
    mode: &AtomicU8,
) -> std::io::Result<()> {
    let (mut request_buffer, mut response_buffer) = (vec![0; 65_536], vec![0; 65_536]);
    loop {
        tokio::select! {
            read = client.read(&mut request_buffer) => {
                let bytes = request_buffer.get_mut(..read?).expect("the read fits in the buffer");
                if bytes.is_empty() {
                    return Ok(());
                }
                let current_mode = mode.load(Ordering::SeqCst);
                if current_mode == HOLD && bytes.windows(MARKER.len()).any(|part| part == MARKER.as_bytes()) {
                    mode.store(HELD, Ordering::SeqCst);
                    while mode.load(Ordering::SeqCst) != FORWARD {
                        kvstore_testkit::pause().await;
                    }
                }
                if current_mode == BEGIN_CORRUPTED || current_mode == HOLD {
                    let begin = bytes.windows(6).position(|part| part == b"BEGIN\0");
                    if let Some(at) = begin.filter(|_| current_mode == BEGIN_CORRUPTED) {
                        bytes.iter_mut().skip(at).take(5).for_each(|byte| *byte = b'X');
                        mode.store(FORWARD, Ordering::SeqCst);
                    }
                    server.write_all(bytes).await?;
                    continue;
                }
                let needle: &[u8] = if current_mode == COMMIT_LOST || current_mode == COMMIT_SENT { b"COMMIT\0" } else { MARKER.as_bytes() };
                let should_cut = current_mode != FORWARD && bytes.windows(needle.len()).any(|part| part == needle);
                if should_cut {
                    mode.store(FORWARD, Ordering::SeqCst);
                }
                if should_cut && (current_mode == COMMIT_LOST || current_mode == STATEMENT_LOST) {
                    return Ok(());
                }
                server.write_all(bytes).await?;
                if should_cut {
                    return Ok(());
                }
            }
            read = server.read(&mut response_buffer) => {
                let bytes = response_buffer.get(..read?).expect("the read fits in the buffer");
                if bytes.is_empty() {
                    return Ok(());
                }
                client.write_all(bytes).await?;
            }
        }
    }
}

#[test]
fn commit_with_lost_response_has_unknown_outcome() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        let mode = Arc::new(AtomicU8::new(FORWARD));
        let port = proxy(postgres.port(), Arc::clone(&mode)).await;
        let proxied =
            open_without_maintenance(&url.replace(&postgres.port().to_string(), &port.to_string()))
                .await;
        let direct = open(&url).await;
        proxied.write(put("before", "1")).await.expect("the write succeeds");
        for (name, cut_mode) in [
            ("lost", COMMIT_LOST),
            ("sent", COMMIT_SENT),
            ("lost-statement", STATEMENT_LOST),
            ("sent-statement", STATEMENT_SENT),
        ] {
            // A write with an idempotency key uses a transaction. Without one, it is a single
            // statement.
            let idempotency_key = (cut_mode == COMMIT_LOST || cut_mode == COMMIT_SENT)
                .then(|| IdempotencyKey::new(name).expect("a key"));
            let mutation =
                Mutation::Put { value: Bytes::from_static(MARKER.as_bytes()).into(), ttl: None };
            let batch = Arc::new(WriteBatch::one(
                Item { key: key(name), mutation, condition: None },
                idempotency_key,
            ));
            mode.store(cut_mode, Ordering::SeqCst);
            let error = proxied.write(batch).await.expect_err("the response was lost");
            assert!(
                matches!(error, StoreError::Unknown(_)),
                "{name} failed with {error}, although its commit may have been applied"
            );
            assert_eq!(mode.load(Ordering::SeqCst), FORWARD, "the proxy closed the connection");
        }
        // Subsequent writes use new connections.
        for number in 0..20 {
            proxied.write(put(&format!("after-{number}"), "1")).await.expect("the write succeeds");
        }
        for name in ["sent", "sent-statement"] {
            let appears = async {
                while value(&*direct, name).await.expect("a read").is_none() {
                    kvstore_testkit::pause().await;
                }
            };
            timeout(DEADLINE, appears)
                .await
                .expect("the write that reached the database is applied");
        }
        for name in ["lost", "lost-statement"] {
            assert_eq!(
                value(&*direct, name).await.expect("a read"),
                None,
                "a write that did not reach the database must not be applied"
            );
        }
    });
}

/// If BEGIN fails, the statements pipelined after it are committed automatically, so the write must
/// not be reported as not applied.
#[test]
fn write_has_unknown_outcome_if_only_begin_fails() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        let mode = Arc::new(AtomicU8::new(FORWARD));
        let port = proxy(postgres.port(), Arc::clone(&mode)).await;
        let store =
            open_without_maintenance(&url.replace(&postgres.port().to_string(), &port.to_string()))
                .await;
        // A node's first write begins another transaction, which checks the revision sequence.
        store.write(put("first", "1")).await.expect("the write succeeds");
        let mutation = Mutation::Put { value: "1".into(), ttl: None };
        let item = Item { key: key("spoilt"), mutation, condition: None };
        // A write with an idempotency key uses a transaction.
        let batch =
            Arc::new(WriteBatch::one(item, Some(IdempotencyKey::new("once").expect("a key"))));
        mode.store(BEGIN_CORRUPTED, Ordering::SeqCst);
        let error =
            store.write(Arc::clone(&batch)).await.expect_err("the transaction did not begin");
        assert_eq!(mode.load(Ordering::SeqCst), FORWARD, "the proxy corrupted a BEGIN");
        assert_eq!(
            value(&*store, "spoilt").await.expect("a read").as_deref(),
            Some("1"),
            "the statement after the failed BEGIN is applied"
        );
        assert!(matches!(error, StoreError::Unknown(_)), "an applied write failed with {error}");
        let retried = store.write(batch).await.expect("the write succeeds");
        assert!(
            matches!(retried, Outcome::Applied(ref applied) if applied.replayed),
            "the retry returned {retried:?}"
        );
    });
}

/// A restore advances the sequence to the highest revision that it knows. It must not move the
/// sequence back if a concurrent writer has already allocated a higher revision.
#[test]
fn restore_does_not_move_the_sequence_back() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        open(&url).await.shutdown().await.expect("the first open creates the tables");
        let name = url.rsplit('/').next().expect("a name");
        let allocated = postgres
            .sql(name, "SELECT max(nextval('kv_revision')) FROM generate_series(1, 10)")
            .expect("the query succeeds");
        let advance_revision_sql = |revision: &str| {
            include_str!("../../src/database/sql/advance_revision.sql").replace("$1", revision)
        };
        assert_eq!(
            postgres.sql(name, &advance_revision_sql("5")).expect("the query succeeds"),
            "",
            "the sequence does not move back"
        );
        assert_eq!(
            postgres.sql(name, "SELECT last_value FROM kv_revision").expect("the query succeeds"),
            allocated
        );
        assert_eq!(
            postgres.sql(name, &advance_revision_sql("70")).expect("the query succeeds"),
            "70"
        );
        assert_eq!(
            postgres.sql(name, "SELECT nextval('kv_revision')").expect("the query succeeds"),
            "71"
        );
    });
}

#[test]
fn concurrent_startups_run_each_migration_once() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        let nodes: Vec<_> = (0..10)
            .map(|_| {
                tokio::spawn({
                    let url = url.clone();
                    async move { open(&url).await }
                })
            })
            .collect();
        for (number, node) in nodes.into_iter().enumerate() {
            let node = node.await.expect("a node");
            node.write(put(&number.to_string(), "1")).await.expect("the write succeeds");
        }
        let name = url.rsplit('/').next().expect("a name");
        let each_once = "SELECT count(*) = max(version) AND count(*) = count(DISTINCT version) \
            FROM refinery_schema_history";
        assert_eq!(
            postgres.sql(name, each_once).expect("the query succeeds"),
            "t",
            "each migration ran once"
        );
    });
}

/// A node must not keep serving from old connections to one primary once its new connections reach
/// another primary.
#[test]
fn still_running_old_primary_is_abandoned_once_new_primary_responds() {
    run(async {
        let first = Arc::new(
            tokio::task::spawn_blocking(|| PostgresServer::start(PostgresOptions::default()))
                .await
                .expect("a task")
                .expect("a database cluster"),
        );
        let url = first.create_database().expect("a database");
        open(&url).await.shutdown().await.expect("the first open creates the tables");
        let original = Arc::clone(&first);
        let second = tokio::task::spawn_blocking(move || original.copy())
            .await
            .expect("a task")
            .expect("a copy of the cluster");
        let tcp_proxy = Proxy::start(first.port()).expect("a proxy");
        let store =
            open(&url.replace(&first.port().to_string(), &tcp_proxy.port().to_string())).await;
        store.write(put("where", "first")).await.expect("the write succeeds");
        tcp_proxy.route_new_connections_to(second.port());
        // Concurrent probes force the store to open new connections.
        let results = futures_util::future::join_all((0..8).map(|_| store.probe())).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert!(tcp_proxy.accepted() > 1, "no new connection was opened");
        for _ in 0..20 {
            assert_eq!(
                value(&*store, "where").await.expect("the read succeeds"),
                None,
                "the read was served by the old primary"
            );
        }
    });
}
