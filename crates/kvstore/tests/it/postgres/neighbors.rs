//! Tests faults of the programs around PostgreSQL: poolers, proxies and imitated Citus workers.

use std::{io::Read as _, net::TcpListener, sync::Arc, thread, time::Duration};

use kvstore_testkit::{
    FAKE_CITUS_CATALOG, PgBouncer, PoolMode, PostgresServer, Proxy, TrafficFlow, free_port,
    http_status,
};

use super::pooler::serve;
use crate::support::{
    backend::TestDatabase,
    collections::{http, with_workers},
    running::{JSON, ServerProcess, eventually, expect_exit, kvstore, run},
};

fn list_concurrently(node: &ServerProcess) {
    thread::scope(|scope| {
        for _ in 0..32 {
            scope.spawn(|| (0..4).for_each(|_| http(node, "GET", "kv/", "")));
        }
    });
}

/// Creates a database behind a proxy with some latency, so that listings need many connections.
fn distant_database() -> (Arc<PostgresServer>, Proxy, String) {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let proxy = Proxy::start(postgres.port()).expect("a proxy");
    proxy.set_both(TrafficFlow::Latency(Duration::from_millis(5)));
    (postgres, proxy, url.rsplit('/').next().expect("a name").to_owned())
}

fn serve_through(proxy: &Proxy, database: &str) -> ServerProcess {
    serve(&format!("postgres://postgres@127.0.0.1:{}/{database}", proxy.port()), &[])
}

#[test]
fn requests_wait_if_a_full_pooler_does_not_respond() {
    let (_postgres, proxy, database) = distant_database();
    let pooler = PgBouncer::start(proxy.port(), PoolMode::Session, 4).expect("PgBouncer starts");
    let node = serve(&pooler.url(&database), &[]);
    // On a busy machine, the node can start before it has been able to read the tokens.
    eventually("the node is ready", || http_status(&node.http_get("/readyz")) == 200);

    list_concurrently(&node);
    assert!(!node.log().contains("unreachable"), "{}", node.log());
}

#[test]
fn requests_wait_if_further_connections_are_refused() {
    let (_postgres, proxy, database) = distant_database();
    let node = serve_through(&proxy, &database);
    proxy.route_new_connections_to(free_port().expect("a port"));

    list_concurrently(&node);
    assert!(!node.log().contains("unreachable"), "{}", node.log());
}

#[test]
fn silent_failover_costs_one_timeout() {
    let (postgres, old_primary, database) = distant_database();
    let address = Proxy::start(old_primary.port()).expect("a proxy");
    let node = serve_through(&address, &database);
    eventually("the pool is full", || {
        list_concurrently(&node);
        address.open_connections() >= 16
    });

    old_primary.set_both(TrafficFlow::Hold);
    address.route_new_connections_to(postgres.port());
    let statuses = [(); 2].map(|()| http_status(&node.http_get("/kv-store/v1/kv/missing/")));
    assert_eq!(statuses[1], 404, "{statuses:?}");
}

#[test]
fn direct_tls_names_the_protocol() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let url = format!("postgres://kv@{address}/kv?sslmode=require&sslnegotiation=direct");
    let migrate = kvstore(&["migrate", "--storage", "postgres", "--database-url", &url]);
    let client = thread::spawn(|| run(migrate, b""));

    let mut hello = [0; 4_096];
    let length = listener.accept().expect("a client").0.read(&mut hello).expect("a greeting");
    drop(listener);
    assert!(hello[..length].windows(11).any(|bytes| bytes == b"\x0apostgresql"));
    client.join().expect("no panic");
}

/// A trigger stands in for the workers. It checks what Citus would forward, and fails as Citus does.
#[test]
fn distributed_writes_forward_their_settings_and_fail_separately() {
    let database = TestDatabase::create();
    expect_exit(&database.migrate(&[]), 0);
    database.sql(FAKE_CITUS_CATALOG);
    database.sql(
        "CREATE FUNCTION worker() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            ASSERT current_setting('citus.propagate_set_commands') = 'local';
            ASSERT current_setting('synchronous_commit') = 'remote_apply';
            IF new.key LIKE 'lost%' THEN RAISE 'the worker is down' USING ERRCODE = '08006'; END IF;
            RETURN new;
        END$$;
        CREATE TRIGGER worker BEFORE INSERT ON kv FOR EACH ROW EXECUTE FUNCTION worker()",
    );
    let node =
        &serve(&format!("{}?options=-csynchronous_commit%3Dremote_apply", database.url), &[]);

    let body = r#"{"value": 1}"#;
    let failing = (0..4).map(|number| {
        let request = format!("PUT /kv-store/v1/kv/lost{number}/");
        move || assert_eq!(http_status(&node.http(&request, JSON, body)), 503)
    });
    with_workers(failing, || (0..20).for_each(|_| http(node, "PUT", "kv/key/", body)));
    assert_eq!(node.health("/status"), "healthy");

    database.sql(
        "CREATE OR REPLACE FUNCTION run_command_on_workers(text, OUT nodename text, OUT nodeport int, \
         OUT success bool, OUT result text) LANGUAGE sql AS $$SELECT 'worker', 1, false, 'down'$$",
    );
    eventually("health names the worker", || {
        node.health("/storage/problem").to_string().contains("worker:1 cannot be queried (down)")
    });
}
