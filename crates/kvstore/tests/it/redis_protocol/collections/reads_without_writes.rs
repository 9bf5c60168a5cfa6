//! Tests that a hash with an expired field can be read wherever reads work although writes do not.

use std::{fs, os::unix::fs::PermissionsExt as _};

use kvstore_testkit::{Faults, PostgresOptions, PostgresServer};
use tempfile::TempDir;

use crate::support::{
    cluster_nodes::TestCluster,
    collections::{add, element, succeed},
    resp_client::{LISTEN, RespClient},
    running::{ServerProcess, eventually, kvstore},
};

/// With the default settings, hashes of these lengths are inline and paged.
const LENGTHS: [usize; 2] = [2, 300];

/// Creates the hashes, whose first fields expire after `millis`.
fn create_hashes(server: &ServerProcess, millis: u64) {
    let mut wire = RespClient::connect(server);
    for length in LENGTHS {
        let key = format!("h{length}");
        succeed(&mut wire, &add("hash", &key, 0..length));
        succeed(&mut wire, &format!("HPEXPIRE {key} {millis} FIELDS 1 {}", element(0)));
    }
}

/// Waits for the expiry, and checks every way to read a hash.
fn check_reads(wire: &mut RespClient) {
    let (expired, kept) = (element(0), element(1));
    for length in LENGTHS {
        let key = format!("h{length}");
        eventually("the field expires", || wire.query(&format!("HGET {key} {expired}")) != expired);

        let count = length - 1;
        let lookups = [
            (format!("HGET {key} {expired}"), "nil".into()),
            (format!("HMGET {key} {expired} {kept}"), format!("[nil {kept}]")),
            (format!("HEXISTS {key} {expired}; HSTRLEN {key} {expired}"), ":0; :0".into()),
            (format!("HTTL {key} FIELDS 2 {expired} {kept}"), "[:-2 :-1]".into()),
            (format!("HLEN {key}"), format!(":{count}")),
        ];
        for (command, expected) in lookups {
            assert_eq!(wire.query(&command), expected, "{command}");
        }

        for listing in
            ["HGETALL @", "HKEYS @", "HVALS @", "HSCAN @ 0 COUNT 999", "HRANDFIELD @ 999"]
        {
            let reply = wire.query(&listing.replace('@', &key));
            assert!(reply.contains(&kept) && !reply.contains(&expired), "{listing}: {reply}");
        }
    }
}

fn check_http_reads(server: &ServerProcess, query: &str) {
    for path in ["kv/h2/", "kv/h300/", "kv/"] {
        let response = server.http_get(&format!("/kv-store/v1/{path}{query}"));
        assert!(response.contains(&element(1)) && !response.contains(&element(0)), "{response}");
    }
}

#[test]
fn read_only_database_serves_hashes_with_expired_fields() {
    // PostgreSQL runs as another user.
    let dir = TempDir::new().expect("a directory");
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("a directory");
    let faults = Faults::new(dir.path(), "database");
    let variables = faults.environment().expect("a library");
    let environment = variables.map(|(name, value)| format!("{name}={}", value.display())).into();
    let postgres = PostgresServer::start(PostgresOptions { environment, ..Default::default() });
    let postgres = postgres.expect("PostgreSQL starts");

    let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
    command.args(["--database-url", &postgres.url("postgres")]).args(LISTEN);
    let server = ServerProcess::start_command(command);

    create_hashes(&server, 600_000);
    for sql in ["ALTER SYSTEM SET default_transaction_read_only = on", "SELECT pg_reload_conf()"] {
        postgres.sql("postgres", sql).expect("the database becomes read-only");
    }
    server.wait_for("the database is read-only");
    faults.shift_clock(800);

    let mut wire = RespClient::connect(&server);
    check_reads(&mut wire);
    check_http_reads(&server, "");
    for length in LENGTHS {
        let count = length - 1;
        let transaction = wire.query(&format!("MULTI; HLEN h{length}; EXISTS other; EXEC"));
        assert!(transaction.ends_with(&format!("[:{count} :0]")), "{transaction}");
        for command in ["EVAL", "EVAL_RO"] {
            let script = format!("{command} return(redis.call('hlen',KEYS[1])) 1 h{length}");
            assert_eq!(wire.query(&script), format!(":{count}"), "{command}");
        }

        let pipeline = wire.query(&format!("HLEN h{length}; HSET h{length} new 1; HLEN h{length}"));
        let replies = Vec::from_iter(pipeline.split("; ").filter(|reply| reply.starts_with(':')));
        assert_eq!(replies, [format!(":{count}"), format!(":{count}")], "{pipeline}");
        assert!(pipeline.contains("-READONLY"), "{pipeline}");
    }

    eventually("the metric shows that the fields are waiting", || {
        server.metric("kvstore_expired_fields_delay_seconds").is_some_and(|delay| delay > 1.0)
    });
}

#[test]
fn node_without_a_quorum_serves_stale_reads_of_hashes_with_expired_fields() {
    let mut cluster = TestCluster::new(3).started(&LISTEN);
    let [leader, follower, other] = cluster.roles();
    create_hashes(cluster.server(follower), 5_000);

    let mut wire = RespClient::connect(cluster.server(follower));
    succeed(&mut wire, "EXISTS h2; READONLY");
    cluster.kill_nodes(&[leader, other]);
    check_reads(&mut wire);
    check_http_reads(cluster.server(follower), "?consistency=stale");
}
