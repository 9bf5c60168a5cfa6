//! Tests databases with restrictions or unusual settings: a low connection limit, read-only mode,
//! multiple hosts, and non-default encodings and isolation levels.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use kvstore_postgres::{PostgresConfig, open_postgres};
use kvstore_storage::{OpenError, RejectionReason, StoreState};
use kvstore_testkit::{PostgresOptions, PostgresServer, wait_until};
use kvstore_types::{Item, Mutation, Ttl, WriteBatch};
use tokio::{net::TcpListener, time::timeout};

use crate::postgres_failures::{DEADLINE, cluster, key, open, put, run, value};

/// Waits until the store reaches `state`, probing the database as a load balancer's health check
/// would.
async fn wait_for_state(store: &dyn kvstore_storage::Store, state: StoreState, limit: Duration) {
    let waited = timeout(limit, async {
        while store.probe().await.is_err() || store.status().state != state {
            kvstore_testkit::pause().await;
        }
    });
    assert!(
        waited.await.is_ok(),
        "the state is {:?} instead of {state:?} after {limit:?}",
        store.status().state
    );
}

/// A rejected connection must not make a node unavailable while its open connections can still
/// serve requests.
#[test]
fn burst_beyond_connection_limit_waits_for_open_connections() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        let name = url.rsplit('/').next().expect("a name");
        open(&url).await.shutdown().await.expect("the first open creates the tables");
        let role = format!("few_{name}");
        let grants = format!(
            "CREATE ROLE {role} LOGIN CONNECTION LIMIT 4; GRANT ALL ON ALL TABLES IN SCHEMA \
             public TO {role}; GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {role}"
        );
        postgres.sql(name, &grants).expect("a role");
        let limited = url.replace("postgres@", &format!("{role}@"));
        let nodes = [open(&limited).await, open(&limited).await];
        let started_at = Instant::now();
        let mut requests = 0;
        while started_at.elapsed() < Duration::from_secs(2) {
            let burst = (0..200).map(|number| {
                let node = Arc::clone(&nodes[number % 2]);
                async move {
                    let name = format!("k{number}");
                    node.write(put(&name, "1")).await.map(drop)?;
                    node.probe().await?;
                    value(&*node, &name).await.map(drop)
                }
            });
            for result in join_all(burst).await {
                result.expect("a node with an open connection serves requests");
                requests += 1;
            }
        }
        assert!(requests > 0);
        let log = std::fs::read_to_string(postgres.log()).expect("the database's log");
        assert!(
            log.contains(&format!("too many connections for role \"{role}\"")),
            "no connection was refused"
        );
        for node in &nodes {
            wait_for_state(&**node, StoreState::Ready, DEADLINE).await;
        }
    });
}

#[test]
fn read_only_primary_serves_reads_and_rejects_writes() {
    run(async {
        let started =
            tokio::task::spawn_blocking(|| PostgresServer::start(PostgresOptions::default()));
        let postgres = started.await.expect("a task").expect("a cluster");
        let url = postgres.create_database().expect("a database");
        let store = open(&url).await;
        store.write(put("k", "v")).await.expect("the write succeeds");
        let mutation = Mutation::Put {
            value: "short".into(),
            ttl: Some(Ttl::from_seconds(1).expect("a valid TTL")),
        };
        store
            .write(Arc::new(WriteBatch::one(
                Item { key: key("brief"), mutation, condition: None },
                None,
            )))
            .await
            .expect("the write succeeds");
        let set = |value: &str| {
            postgres
                .sql(
                    "postgres",
                    &format!("ALTER SYSTEM SET default_transaction_read_only = {value}"),
                )
                .expect("a setting");
            postgres.sql("postgres", "SELECT pg_reload_conf()").expect("the query succeeds");
            // The reload is asynchronous. Once a new connection sees the value, the postmaster has
            // already sent SIGHUP to the existing backends.
            let is_set = || {
                Ok(postgres.sql("postgres", "SHOW default_transaction_read_only")?.trim() == value)
            };
            wait_until("the reload", DEADLINE, is_set).expect("the setting takes effect");
        };
        set("on");
        wait_for_state(&*store, StoreState::ReadOnly, DEADLINE).await;
        assert!(
            store
                .status()
                .problem
                .is_some_and(|problem| problem.contains("default_transaction_read_only"))
        );
        for store in [store, open(&url).await] {
            assert_eq!(value(&*store, "k").await.expect("a read").as_deref(), Some("v"));
            let expired = timeout(DEADLINE, async {
                while value(&*store, "brief").await.expect("a read of the expiring entry").is_some()
                {
                    kvstore_testkit::pause().await;
                }
            });
            expired.await.expect("the entry expires");
            let error = store.write(put("k", "w")).await.expect_err("the write is rejected");
            assert_eq!(
                error.rejection_reason(),
                Some(RejectionReason::DatabaseReadOnly),
                "{error}"
            );
            wait_for_state(&*store, StoreState::ReadOnly, DEADLINE).await;
            set("off");
            wait_for_state(&*store, StoreState::Ready, DEADLINE).await;
            store.write(put("k", "v")).await.expect("writes are accepted again");
            set("on");
        }
    });
}

/// Starts a server that accepts connections but never responds. Returns its port and a counter of
/// accepted connections.
async fn start_unresponsive_server() -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (port, accepted_count) =
        (listener.local_addr().expect("an address").port(), Arc::new(AtomicUsize::new(0)));
    let count = Arc::clone(&accepted_count);
    tokio::spawn(async move {
        let mut kept = Vec::new();
        while let Ok(accepted) = listener.accept().await {
            kept.push(accepted);
            count.fetch_add(1, Ordering::SeqCst);
        }
    });
    (port, accepted_count)
}

#[test]
fn unresponsive_host_falls_back_to_the_next_host() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        let name = url.rsplit('/').next().expect("a name");
        let (hung, accepted_count) = start_unresponsive_server().await;
        let hosts = format!(
            "postgres://postgres@127.0.0.1:{hung},127.0.0.1:{}/{name}?connect_timeout=1",
            postgres.port()
        );
        let store = open(&hosts).await;
        store.write(put("k", "v")).await.expect("the write succeeds");
        assert_eq!(
            accepted_count.load(Ordering::SeqCst),
            1,
            "the host that responded is tried first from then on"
        );
        let results = join_all((0..8).map(|_| store.probe())).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert_eq!(
            accepted_count.load(Ordering::SeqCst),
            1,
            "new connections also try that host first"
        );
    });
}

#[test]
fn wrong_encoding_is_rejected_and_session_defaults_are_overridden() {
    run(async {
        let postgres = cluster().await;
        let create_database =
            "CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0";
        postgres.sql("postgres", create_database).expect("a database");
        let error = open_postgres(PostgresConfig::from_url(&postgres.url("latin")).expect("a URL"))
            .await
            .err();
        assert!(
            matches!(&error, Some(OpenError::Database(reason)) if reason.contains("LATIN1")),
            "{error:?}"
        );

        let url = postgres.create_database().expect("a database");
        let name = url.rsplit('/').next().expect("a name");
        for setting in
            ["default_transaction_isolation = serializable", "client_min_messages = error"]
        {
            postgres
                .sql("postgres", &format!("ALTER DATABASE {name} SET {setting}"))
                .expect("a setting");
        }
        let store = open(&url).await;
        // Run enough concurrent requests to cause conflicts, which would make some reads fail under
        // serializable isolation.
        let mixed = (0..400).map(|number| {
            let store = &store;
            async move {
                let name = format!("k{}", number % 7);
                if number % 2 == 0 {
                    store.write(put(&name, "1")).await.map(drop)
                } else {
                    value(&**store, &name).await.map(drop)
                }
            }
        });
        for result in join_all(mixed).await {
            result.expect("the request succeeds");
        }
    });
}
