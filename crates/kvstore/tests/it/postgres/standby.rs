//! Tests that no read comes from a standby, if a pooler sends the queries of open connections there.

use kvstore_testkit::{PgBouncer, PoolMode, PostgresOptions, PostgresServer, Proxy, http_status};

use super::pooler::serve;
use crate::{
    server::changes::{changes, cursor},
    support::running::{JSON, ServerProcess, eventually, expect_exit},
};

/// Requests with their JSON bodies, and a part of the response that only the primary can produce.
const READS: &[(&str, &str, &str)] = &[
    ("GET kv/k/", "", "current"),
    ("GET kv/added/", "", "current"),
    ("GET kv/deleted/", "", "HTTP/1.1 404"),
    ("HEAD kv/added/", "", "HTTP/1.1 200"),
    ("GET kv/?prefix=k", "", "current"),
    ("GET kv/?reverse=true&keys_only=true", "", "added"),
    ("POST read/", r#"{"keys": ["k", "deleted"]}"#, "current"),
    ("GET elements/list/", "", "current"),
    ("POST redis/", r#"["MGET", "k", "deleted"]"#, "current"),
    ("POST redis/", r#"["HGET", "hash", "field"]"#, "current"),
    ("POST redis/", r#"["SCAN", "0"]"#, "added"),
    // A write that changes nothing needs only a read.
    ("POST redis/", r#"["SET", "k", "v", "NX", "GET"]"#, "current"),
    ("GET changes/?cursor=FIRST", "", "current"),
    ("GET changes/?cursor=LAST", "", "HTTP/1.1 200"),
];

/// PgBouncer in front of a primary, and a standby that no longer replays its changes.
struct Servers {
    pooler: PgBouncer,
    proxy: Proxy,
    standby: PostgresServer,
    primary: PostgresServer,
}

impl Servers {
    /// `setup` runs after the tables have been created.
    fn start(setup: &str) -> Self {
        let settings = [("wal_level", "replica"), ("max_wal_senders", "2")];
        let primary = PostgresServer::start(PostgresOptions::with_settings(&settings))
            .expect("PostgreSQL starts");
        primary.sql("postgres", "CREATE DATABASE app").expect("a database");
        let node = serve(&primary.url("app"), &[]);
        redis(&node, r#"["MSET", "k", "outdated", "deleted", "outdated"]"#);
        redis(&node, r#"["RPUSH", "list", "outdated"]"#);
        redis(&node, r#"["HSET", "hash", "field", "outdated"]"#);
        feed_end(&node);
        node.stop();
        primary.sql("app", setup).expect(setup);

        let standby = primary.standby().expect("a standby");
        standby.sql("postgres", "SELECT pg_wal_replay_pause()").expect("a pause");
        let proxy = Proxy::start(primary.port()).expect("a proxy");
        let pooler = PgBouncer::start(proxy.port(), PoolMode::Transaction, 8).expect("a pooler");
        Self { pooler, proxy, standby, primary }
    }

    /// Replaces the pooler's connections to the database, while its clients stay connected.
    fn switch_to(&self, server: &PostgresServer) {
        self.proxy.route_new_connections_to(server.port());

        let mut psql = self.primary.tool("psql").expect("psql");
        psql.args(["-X", "-c", "RECONNECT", "-c", "WAIT_CLOSE", &self.pooler.url("pgbouncer")]);
        expect_exit(&psql.output().expect("psql runs"), 0);
    }
}

fn send(node: &ServerProcess, request: &str, body: &str) -> String {
    let request = request.replacen(' ', " /kv-store/v1/", 1);
    node.http(&request, JSON, body)
}

fn redis(node: &ServerProcess, command: &str) {
    let response = send(node, "POST redis/", command);
    assert_eq!(http_status(&response), 200, "{response}");
}

fn feed_end(node: &ServerProcess) -> String {
    cursor(&changes(node, ""))
}

fn assert_no_read_is_outdated(servers: &Servers) {
    let writer = serve(&servers.primary.url("app"), &[]);
    let first = feed_end(&writer);
    redis(&writer, r#"["MSET", "k", "current", "added", "current"]"#);
    redis(&writer, r#"["DEL", "deleted"]"#);
    redis(&writer, r#"["RPUSH", "list", "current"]"#);
    redis(&writer, r#"["HSET", "hash", "field", "current"]"#);
    let last = feed_end(&writer);
    writer.stop();

    let node = serve(&servers.pooler.url("app"), &[]);
    let mut outdated = Vec::new();
    for (request, body, current) in READS {
        let request = request.replace("FIRST", &first).replace("LAST", &last);
        servers.switch_to(&servers.primary);
        eventually(&format!("{request} {body} reaches the primary"), || {
            send(&node, &request, body).contains(current)
        });

        servers.switch_to(&servers.standby);
        let response = send(&node, &request, body);
        if http_status(&response) != 503 && !response.contains(current) {
            outdated.push(format!("{request} {body}: {response}"));
        }
    }
    assert!(outdated.is_empty(), "{}", outdated.join("\n\n"));
}

#[test]
fn read_through_a_pooler_never_comes_from_a_standby() {
    assert_no_read_is_outdated(&Servers::start("SELECT"));
}

/// The queries of such a role have no guard against row-level security.
#[test]
fn read_of_a_role_with_policies_never_comes_from_a_standby() {
    let servers = Servers::start(
        "CREATE ROLE node; GRANT ALL ON ALL TABLES IN SCHEMA public TO node;
        GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO node;
        ALTER TABLE kv ENABLE ROW LEVEL SECURITY; CREATE POLICY everything ON kv USING (true);
        ALTER ROLE postgres IN DATABASE app SET role = node",
    );
    assert_no_read_is_outdated(&servers);
}
