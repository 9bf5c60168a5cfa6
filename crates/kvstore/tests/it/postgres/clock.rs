//! Tests that expiry times on PostgreSQL follow the database's clock instead of the node's clock.

use jiff::fmt::rfc2822::DateTimeParser;
use kvstore_testkit::Faults;
use tempfile::TempDir;

use crate::support::{
    backend::TestDatabase,
    resp_client::{LISTEN, RespClient},
    running::ServerProcess,
};

const AHEAD_MS: i64 = 5_000;
/// The permitted error in the node's estimate of the database's time.
const TOLERANCE_MS: i64 = 1_000;

/// Starts a node whose system clock is [`AHEAD_MS`] ahead of the database's clock.
fn start_node_ahead(database: &TestDatabase, dir: &TempDir) -> ServerProcess {
    let faults = Faults::new(dir.path(), "node");
    faults.shift_clock(AHEAD_MS / 1_000);
    let mut command = database.serve_command(&LISTEN);
    command.envs(faults.environment().expect("a library"));
    ServerProcess::start_command(command)
}

fn integer(wire: &mut RespClient, command: &str) -> i64 {
    let reply = wire.query(command);
    let number = reply.strip_prefix(':').and_then(|number| number.parse().ok());
    number.ok_or(&reply).expect("an integer")
}

/// Commands can take long on a slow machine, so the checks read the database's clock instead of
/// assuming that no time has passed.
#[test]
fn expiry_commands_follow_the_database_clock_on_a_node_that_is_ahead() {
    let (database, dir) = (TestDatabase::create(), TempDir::new().expect("a directory"));
    let now_ms = || -> i64 {
        let now = database.sql("SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint");
        now.parse().expect("a number")
    };
    let server = start_node_ahead(&database, &dir);
    let (before, response) = (now_ms(), server.http_get("/kv-store/v1/kv/k/"));
    let date = response.lines().find_map(|line| line.strip_prefix("date: ")).expect("a date");
    let node_time = DateTimeParser::new().parse_timestamp(date).expect("a date");
    assert!(node_time.as_millisecond() > before + AHEAD_MS / 2, "the node's clock is not ahead");

    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("SET k v PX 600000"), "+OK");
    let expiry = integer(&mut wire, "PEXPIRETIME k");
    let (before, left, after) = (now_ms(), integer(&mut wire, "PTTL k"), now_ms());
    assert!(
        (before - TOLERANCE_MS..=after + TOLERANCE_MS).contains(&(expiry - left)),
        "PTTL was {left} between {before} and {after} for a key that expires at {expiry}"
    );

    // By the node's clock, this time has already passed.
    let soon = now_ms() + 3_000;
    let replies = wire.query(&format!("SET dated v PXAT {soon}; PEXPIRETIME dated"));
    assert!(replies == format!("+OK; :{soon}") || now_ms() >= soon - TOLERANCE_MS, "{replies}");

    // The new TTL is shorter than the key's remaining TTL, so `GT` must reject it. If the node
    // computed the new expiry time from its own clock, that time would wrongly be the later one.
    let shorter = expiry - now_ms() - 3_000;
    integer(&mut wire, &format!("PEXPIRE k {shorter} GT"));
    assert!(integer(&mut wire, "PEXPIRETIME k") >= expiry, "PEXPIRE GT shortened the lifetime");
    assert_eq!(integer(&mut wire, "PEXPIRE k 700000 GT"), 1);
    assert!(integer(&mut wire, "PEXPIRETIME k") <= now_ms() + 700_000 + TOLERANCE_MS);
    server.stop();
}
