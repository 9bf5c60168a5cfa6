//! Tests `serve --storage postgres`: serving requests, rejecting invalid settings at startup, and
//! waiting for an unavailable database.

use std::{net::TcpListener, time::Duration};

use kvstore_testkit::{PostgresOptions, PostgresServer, Proxy, TrafficDirection, TrafficFlow};
use tempfile::TempDir;

use crate::support::running::{
    PRODUCTION_LIMITS, ServerProcess, eventually, expect_exit, kvstore, run, text,
};

const SERVE: [&str; 6] =
    ["serve", "--storage", "postgres", "--listen", "127.0.0.1:0", "--database-url"];

pub(super) fn serve(url: &str) -> ServerProcess {
    let mut command = kvstore(&SERVE);
    command.arg(url);
    ServerProcess::start_command(command)
}

#[test]
fn writes_are_visible_on_other_nodes_and_survive_a_restart() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let (first, second) = (serve(&url), serve(&url));
    expect_exit(&first.client(&["put", "k", "v"], b""), 0);
    assert_eq!(expect_exit(&second.client(&["get", "k"], b""), 0), "v");
    assert!(second.http_get("/readyz").contains("ready"), "{}", second.log());
    assert!(second.http_get("/kv-store/v1/health/").contains("\"backend\":\"postgres\""));
    let stale = second.http_get("/kv-store/v1/kv/k/?consistency=stale");
    assert!(
        stale.contains("200 OK") && !stale.to_lowercase().contains("kv-applied-revision"),
        "{stale}"
    );
    assert!(
        first.http_get("/kv-store/v1/backup/").contains("pg_dump"),
        "the backup endpoint must refer to PostgreSQL's own tools"
    );
    first.stop();
    second.stop();
    let restarted = serve(&url);
    assert_eq!(expect_exit(&restarted.client(&["get", "k"], b""), 0), "v");
    restarted.stop();
}

#[test]
fn permanent_database_errors_fail_startup_and_name_the_setting() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let (newer, empty_database, url) = (
        create_named_database(&postgres),
        create_named_database(&postgres),
        postgres.create_database().expect("a database"),
    );
    postgres.sql("postgres", "DROP ROLE IF EXISTS guarded").expect("the role is dropped");
    postgres
        .sql("postgres", "CREATE ROLE guarded LOGIN PASSWORD 'right-password'")
        .expect("a role");
    serve(&postgres.url(&newer)).stop();
    let insert_newer_version = "INSERT INTO refinery_schema_history SELECT 999, name, applied_on, \
        checksum FROM refinery_schema_history LIMIT 1";
    postgres.sql(&newer, insert_newer_version).expect("a later version");
    let other = TcpListener::bind("127.0.0.1:0").expect("a port");
    let other_port = other.local_addr().expect("an address").port();
    // Simulate a web server that responds and then closes the connection. It drains its input
    // first, because closing with unread data would reset the connection and lose the response.
    // kvstore would then treat the database as unavailable and wait for it.
    std::thread::spawn(move || {
        for stream in other.incoming().flatten() {
            let _ = std::io::Write::write_all(
                &mut &stream,
                b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n",
            );
            let _ = stream.shutdown(std::net::Shutdown::Write);
            let _ = std::io::copy(&mut &stream, &mut std::io::sink());
        }
    });
    let port = postgres.port();
    let cases = [
        (
            format!("postgres://guarded:wrong@127.0.0.1:{port}/{empty_database}"),
            "password authentication failed",
        ),
        (format!("postgres://postgres@127.0.0.1:{port}/missing"), "does not exist"),
        (postgres.url(&newer), "use a newer version of kvstore"),
        (
            format!("postgres://guarded:right-password@127.0.0.1:{port}/{empty_database}"),
            "kvstore migrate",
        ),
        ("postgres://user:secret-word@host:port/x".to_owned(), "the database URL is invalid"),
        (format!("postgres://postgres@127.0.0.1:{other_port}/x"), "KVSTORE_DATABASE_URL"),
    ];
    for (url, advice) in cases {
        let mut command = kvstore(&SERVE);
        command.arg(&url);
        let output = run(command, b"");
        expect_exit(&output, 2);
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains(advice) && stderr.contains("KVSTORE_DATABASE_URL"),
            "{url} printed: {stderr}"
        );
        assert!(
            !stderr.contains("secret-word") && !stderr.contains("right-password"),
            "a password is shown: {stderr}"
        );
    }
    let mut command = kvstore(&SERVE);
    command.args([&url, "--migrate", "check"]);
    let stderr = text(&run(command, b"").stderr);
    assert!(stderr.contains("run kvstore migrate"), "{stderr}");
    let mut command = kvstore(&["migrate", "--storage", "postgres", "--database-url"]);
    command.arg(&url);
    assert_eq!(expect_exit(&run(command, b""), 0), "6 migrations ran\n");
    let mut command = kvstore(&SERVE);
    command.args([&url, "--migrate", "check"]);
    ServerProcess::start_command(command).stop();
}

#[test]
fn a_table_is_not_distributed_without_citus() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let name = create_named_database(&postgres);
    let mut command =
        kvstore(&["migrate", "--storage", "postgres", "--distribute", "--database-url"]);
    command.arg(postgres.url(&name));
    let output = run(command, b"");
    expect_exit(&output, 2);
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("the citus extension is not installed") && stderr.lines().count() == 1,
        "{stderr}"
    );
    let table_count = postgres
        .sql(&name, "SELECT count(*) FROM pg_tables WHERE tablename = 'kv'")
        .expect("a count");
    assert_eq!(table_count, "0", "a rejected migration must not create tables");
}

fn create_named_database(postgres: &PostgresServer) -> String {
    let url = postgres.create_database().expect("a database");
    url.rsplit('/').next().expect("a name").to_owned()
}

#[test]
fn server_waits_for_an_unavailable_database() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    postgres.stop().expect("PostgreSQL stops");
    let server = serve(&url);
    assert!(
        server.http_get("/readyz").contains("503"),
        "the server must not be ready without its database"
    );
    assert!(server.http_get("/readyz").contains("unreachable"), "{}", server.http_get("/readyz"));
    let rejected = server.http_get("/kv-store/v1/kv/k/");
    assert!(
        rejected.contains("503") && rejected.to_lowercase().contains("retry-after"),
        "{rejected}"
    );
    postgres.restart().expect("PostgreSQL restarts");
    eventually("the server is ready", || server.http_get("/readyz").contains("200 OK"));
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    server.stop();
}

#[test]
fn database_can_be_set_by_separate_variables_and_password_is_hidden() {
    let dir = TempDir::new().expect("a directory");
    let show_config = |environment: &[(&str, &str)]| {
        let mut command = kvstore(&["config", "--storage", "postgres"]);
        command.envs(environment.iter().copied()).current_dir(dir.path());
        expect_exit(&run(command, b""), 0)
    };
    for environment in [
        &[("KVSTORE_DATABASE_URL", "postgres://u:secret-word@h/d")][..],
        &[("POSTGRES_PASSWORD", "secret-word")],
    ] {
        let output = show_config(environment);
        assert!(output.contains("(hidden)") && !output.contains("secret-word"), "{output}");
    }
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let (name, port) = (create_named_database(&postgres), postgres.port().to_string());
    let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
    command.envs([
        ("POSTGRES_DB", &*name),
        ("POSTGRES_PORT", &*port),
        ("POSTGRES_USER", "postgres"),
        ("POSTGRES_HOST", "127.0.0.1"),
    ]);
    let server = ServerProcess::start_command(command);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    server.stop();
}

#[test]
fn exhausted_pool_returns_503_and_recovers_without_a_restart() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let database = postgres.create_database().expect("a database");
    let proxy = Proxy::start(postgres.port()).expect("a proxy");
    let url = database.replace(&format!(":{}/", postgres.port()), &format!(":{}/", proxy.port()));
    let mut command = kvstore(&SERVE);
    command.args([&url, "--database-connections", "2"]).args(PRODUCTION_LIMITS);
    let server = ServerProcess::start_command(command);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    proxy.set(TrafficDirection::ToClient, TrafficFlow::Hold);
    let responses: Vec<_> = std::thread::scope(|scope| {
        let requests: Vec<_> = (0..12)
            .map(|number| {
                scope.spawn({
                    let server = &server;
                    move || server.http_get(&format!("/kv-store/v1/kv/?prefix={number}&limit=1"))
                })
            })
            .collect();
        requests.into_iter().map(|request| request.join().expect("a response")).collect()
    });
    for response in &responses {
        let lowercase = response.to_lowercase();
        assert!(
            lowercase.starts_with("http/1.1 503") && lowercase.contains("retry-after:"),
            "{response}"
        );
    }
    // Each list request needs its own connection, whereas single-key reads can share one.
    let in_use = r#""reason":"database_busy""#;
    assert!(responses.iter().any(|response| response.contains(in_use)), "{responses:?}");
    proxy.heal();
    eventually("the server serves requests again", || {
        server.http_get("/kv-store/v1/kv/k/").contains("200 OK")
    });
    expect_exit(&server.client(&["put", "k", "again"], b""), 0);
    server.stop();
}

/// A single refused database connection must not keep a working node out of the load balancer for
/// minutes.
#[test]
fn nodes_are_ready_again_soon_after_the_database_refused_connections() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let name = create_named_database(&postgres);
    serve(&postgres.url(&name)).stop();
    let grants = "CREATE ROLE crowded LOGIN CONNECTION LIMIT 6; GRANT ALL ON ALL TABLES IN SCHEMA \
        public TO crowded; GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO crowded";
    postgres.sql(&name, grants).expect("a role");
    let url = postgres.url(&name).replace("postgres@", "crowded@");
    let nodes = [serve(&url), serve(&url)];
    expect_exit(&nodes[0].client(&["put", "k", "v"], b""), 0);
    std::thread::scope(|scope| {
        for client in 0..60 {
            let node = &nodes[client % 2];
            scope.spawn(move || {
                for _ in 0..20 {
                    let response = node.http_get("/kv-store/v1/kv/?limit=10");
                    assert!(response.contains("200 OK"), "{response}");
                }
            });
        }
    });
    let log = std::fs::read_to_string(postgres.log()).expect("the database's log");
    assert!(log.contains("too many connections for role \"crowded\""), "no connection was refused");
    // The limit is a number of probes, so that a busy machine gets more time.
    for node in &nodes {
        let is_ready = |_| {
            std::thread::park_timeout(Duration::from_millis(100));
            node.http_get("/readyz").contains("200 OK")
        };
        assert!((0..50).any(is_ready), "{}", node.log());
    }
}

#[test]
fn read_only_database_serves_reads_and_is_reported_in_health() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let server = serve(&postgres.url("postgres"));
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    postgres
        .sql("postgres", "ALTER SYSTEM SET default_transaction_read_only = on")
        .expect("a setting");
    postgres.sql("postgres", "SELECT pg_reload_conf()").expect("the configuration is reloaded");
    server.wait_for("the database is read-only");
    let later = serve(&postgres.url("postgres"));
    for server in [server, later] {
        assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
        assert!(server.http_get("/readyz").contains("200 OK"), "{}", server.log());
        let health = server.http_get("/kv-store/v1/health/");
        assert!(
            health.contains("degraded")
                && health.contains("\"state\":\"read_only\"")
                && health.contains("problem"),
            "{health}"
        );
        let rejected = text(&server.client(&["put", "k", "w"], b"").stderr);
        assert!(rejected.contains("read-only"), "{rejected}");
        server.stop();
    }
}
