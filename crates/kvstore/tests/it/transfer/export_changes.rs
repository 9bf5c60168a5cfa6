//! Tests that an export, and a page of a listing, match a single moment while other clients write.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    process::{Child, Output, Stdio},
};

use kvstore_testkit::{PgBouncer, PoolMode, PostgresOptions, PostgresServer, RedisServer};
use serde_json::Value;

use crate::support::{
    backend::TestDatabase,
    collections::{KINDS, add, succeed, with_workers},
    deployments::test_each_deployment,
    expiring_hashes::{FAR_MS, now_ms},
    resp_client::{LISTEN, RespClient, start},
    running::{ServerProcess, eventually, expect_exit, kvstore, text},
};

test_each_deployment!(
    later_writes_are_not_exported,
    exports_beside_a_writer_match_one_moment,
    later_expiries_are_not_exported,
    page_with_a_paged_hash_matches_one_moment,
);

/// The number of keys that [`PausedExport::prepare`] stores.
const BALLAST_KEYS: usize = 5_000;
pub(super) const CLOSING_LINE: &str = "{\"kind\":\"end\"}";

/// An export that is blocked on its output. The server has read the keys that start with `k:a`. It has
/// read none that start with `k:z`, unless the buffers of the connection have grown very large.
pub(super) struct PausedExport {
    child: Child,
    output: Vec<u8>,
}

impl PausedExport {
    /// Stores 20 MB between those keys.
    pub(super) fn prepare(wire: &mut RespClient) {
        for first in (0..BALLAST_KEYS).step_by(500) {
            let script = format!(
                "for i = {first}, {first} + 499 do \
                 redis.call('SET', string.format('k:m%04d', i), string.rep('v', 4000)) end"
            );
            assert_eq!(wire.eval(&script), "nil");
        }
    }

    fn start(server: &ServerProcess, options: &[&str]) -> Self {
        let mut command = kvstore(&[&["export", "--url", &server.url], options].concat());
        let piped = command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = piped.spawn().expect("a process");

        let mut output = vec![0];
        child.stdout.as_mut().expect("a pipe").read_exact(&mut output).expect("some output");
        Self { child, output }
    }

    fn finish(self) -> Output {
        let mut result = self.child.wait_with_output().expect("an exit code");
        result.stdout.splice(..0, self.output);
        result
    }
}

/// A request for an export that has read only its status. The buffers of its connection stay small, so
/// the server cannot finish the data of [`PausedExport::prepare`].
pub(super) struct StalledReader(TcpStream);

impl StalledReader {
    pub(super) fn start(server: &ServerProcess, query: &str, headers: &str) -> Self {
        let mut stream = server.connect();
        // HTTP/1.0 has no chunks, and closes the connection after the body.
        let host = server.address();
        write!(stream, "GET /kv-store/v1/export/{query} HTTP/1.0\r\nHost: {host}\r\n{headers}\r\n")
            .expect("a request");

        let mut status = [0; 12];
        stream.read_exact(&mut status).expect("a response");
        assert!(status.ends_with(b" 200"), "{}", text(&status));
        Self(stream)
    }

    pub(super) fn last_line(mut self) -> String {
        let mut rest = String::new();
        self.0.read_to_string(&mut rest).expect("the rest of the response");
        rest.lines().next_back().expect("a line").to_owned()
    }
}

const FORMATS: [&[&str]; 3] = [&[], &["--with-metadata"], &["--format", "resp"]];

fn export(server: &ServerProcess, options: &[&str]) -> String {
    expect_exit(&server.client(&[&["export"], options].concat(), b""), 0)
}

/// Removes the lines of the ballast, so that a failed comparison is readable.
fn without_ballast(output: &str) -> String {
    let is_ballast = |line: &&str| line.get(100..110) == Some("vvvvvvvvvv");
    let (ballast, other_lines): (Vec<_>, Vec<_>) = output.lines().partition(is_ballast);
    assert_eq!(ballast.len(), BALLAST_KEYS);
    other_lines.join("\n")
}

fn load_library(wire: &mut RespClient, result: u32) {
    let code =
        format!("#!lua name=l\nredis.register_function('f', function() return {result} end)");
    assert_eq!(wire.call(&[b"FUNCTION", b"LOAD", b"REPLACE", code.as_bytes()]).to_string(), "l");
}

fn later_writes_are_not_exported(server: &ServerProcess, writer: &ServerProcess) {
    let mut wire = RespClient::connect(writer);
    PausedExport::prepare(&mut wire);
    let with_ttls = format!("HSET k:z# f 1 g 2; HPEXPIREAT k:z# {FAR_MS} FIELDS 1 f");
    let long_name = format!("k:z#{}", "n".repeat(300));
    let large_hash = add("hash", "k:z#", 0..600);

    // Each case has the commands before and during the export. `#` stands for its number.
    let mut cases = vec![
        ("SET k:z# 1".to_owned(), "RENAME k:z# k:a#".to_owned()),
        ("SET k:a# 1 EX 9999".into(), "RENAME k:a# k:z#".into()),
        ("RPUSH k:z# job next; RPUSH k:a# old".into(), "LMOVE k:z# k:a# LEFT RIGHT".into()),
        ("MSET k:a# 100 k:z# 0".into(), "MSET k:a# 0 k:z# 100".into()),
        ("HSET k:z# f 1".into(), "EXPIRE k:z# 9999".into()),
        (large_hash.clone(), "HSET k:z# f 1".into()),
        (large_hash.clone(), "SET k:z# text".into()),
        (with_ttls.clone(), "HPERSIST k:z# FIELDS 1 f".into()),
        (format!("{large_hash}; {with_ttls}"), "HDEL k:z# f".into()),
        (format!("SET {long_name} 1"), format!("DEL {long_name}")),
        (
            add("list", &long_name, 0..300) + &format!("; EXPIRE {long_name} 9999"),
            format!("DEL {long_name}"),
        ),
        (
            "XADD k:a# 1-1 f v; XGROUP CREATE k:a# g 0; XREADGROUP GROUP g c STREAMS k:a# >".into(),
            "XACK k:a# g 1-1".into(),
        ),
    ];
    for kind in KINDS {
        cases.push((add(kind, "k:a#", 0..200), add(kind, "k:a#", 200..202)));
        cases.push((add(kind, "k:a#", 0..200), "DEL k:a#".into()));
    }
    for (number, (before, _)) in cases.iter().enumerate() {
        succeed(&mut wire, &before.replace('#', &number.to_string()));
    }
    load_library(&mut wire, 1);

    let expected = FORMATS.map(|options| without_ballast(&export(server, options)));
    assert_eq!(without_ballast(&export(server, &["--allow-changes"])), expected[0]);
    let exports = FORMATS.map(|options| PausedExport::start(server, options));
    for (number, (_, during)) in cases.iter().enumerate() {
        succeed(&mut wire, &during.replace('#', &number.to_string()));
    }
    load_library(&mut wire, 2);

    for (output, expected) in exports.map(PausedExport::finish).iter().zip(expected) {
        assert_eq!(without_ballast(&expect_exit(output, 0)), expected);
    }
}

fn exports_beside_a_writer_match_one_moment(server: &ServerProcess, writer: &ServerProcess) {
    let mut wire = RespClient::connect(writer);
    wire.fill((0..2_000).map(|number| format!("n:m{number}")));
    succeed(
        &mut wire,
        &format!("{}; {}", add("hash", "hash", 0..600), add("list", "list", 0..200)),
    );
    let step = "MULTI; INCR n:a; HINCRBY hash count 1; RPUSH list new; INCR n:z; EXEC";
    succeed(&mut wire, step);

    with_workers([|| drop(succeed(&mut wire, step))], || {
        for options in [FORMATS[0], FORMATS[1]].repeat(4) {
            let output = export(server, options);
            let lines: Vec<Value> = output.lines().map(json).collect();
            let value = |key| &lines.iter().find(|line| line["key"] == key).expect(key)["value"];

            let pushed = Some(output.matches("\"new\"").count() as u64);
            let counters = [value("n:a"), value("n:z"), &value("hash")["count"]];
            assert_eq!(counters.map(counter), [pushed; 3]);
        }

        for _ in 0..2 {
            let table = export(server, &["--prefix", "n:", "--format", "csv", "--columns"]);
            let cells = |key| table.lines().find_map(|row| row.strip_prefix(key)).expect(key);
            assert_eq!(cells("n:a,"), cells("n:z,"));
        }
    });
}

/// Reads a counter, which is a string if it is the field of a hash.
fn counter(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

fn later_expiries_are_not_exported(server: &ServerProcess, writer: &ServerProcess) {
    let mut wire = RespClient::connect(writer);
    PausedExport::prepare(&mut wire);

    // A busy machine may need longer to start the export before the deadline.
    let mut lifetimes_ms = [1_000, 4_000, 16_000].into_iter();
    loop {
        let lifetime_ms = lifetimes_ms.next().expect("an export starts before the deadline");
        succeed(&mut wire, "DEL k:z-list k:z-paged");
        succeed(&mut wire, &add("list", "k:z-list", 0..200));
        succeed(&mut wire, &add("hash", "k:z-paged", 0..600));
        let deadline = now_ms() + lifetime_ms;
        let field = format!("PXAT {deadline} FIELDS 1 soon 1");
        succeed(
            &mut wire,
            &format!(
                "SET k:z soon PXAT {deadline}; RPUSH k:z-list soon; PEXPIREAT k:z-list {deadline}; \
             HSETEX k:z-small {field}; HSETEX k:z-paged {field}"
            ),
        );

        let paused = PausedExport::start(server, &[]);
        if now_ms() >= deadline {
            paused.finish();
            continue;
        }
        let reads = "EXISTS k:z k:z-list k:z-small; HEXISTS k:z-paged soon";
        eventually("the data expires", || wire.query(reads) == ":0; :0");

        let output = without_ballast(&expect_exit(&paused.finish(), 0));
        assert_eq!(output.matches("\"soon\"").count(), 4);
        assert_eq!(export(server, &["--prefix", "k:z"]).matches("\"soon\"").count(), 0);
        return;
    }
}

fn page_with_a_paged_hash_matches_one_moment(server: &ServerProcess, writer: &ServerProcess) {
    let mut wire = RespClient::connect(writer);
    succeed(&mut wire, &add("hash", "hash", 0..600));
    succeed(&mut wire, &format!("SET large {}", "v".repeat(10_000)));

    for expiring_field in ["", "HSETEX hash PX 1 FIELDS 1 soon 1; "] {
        let step = format!("MULTI; INCR a; HINCRBY hash count 1; {expiring_field}INCR z; EXEC");
        succeed(&mut wire, &step);

        with_workers([|| drop(succeed(&mut wire, &step))], || {
            for query in ["", "?reverse=true", "?keys_only=true"].repeat(15) {
                let response = server.http_get(&format!("/kv-store/v1/kv/{query}"));
                let page = json(response.split_once("\r\n\r\n").expect("a body").1);
                assert_one_moment(&page, query.contains("keys_only"));
            }
        });
    }
}

/// Checks the entries that one commit writes together. A page may end before some of them.
fn assert_one_moment(page: &Value, is_keys_only: bool) {
    let entries = page["results"].as_array().expect("a page");
    assert!(entries.len() == 4 || page["has_more"] == true, "{page}");
    assert!(entries.iter().all(|entry| entry["value"].is_null() == is_keys_only), "{page}");

    let counts = entries.iter().filter_map(|entry| match entry["key"].as_str() {
        Some("hash") => entry.pointer("/value/count"),
        Some("a" | "z") => entry.get("value"),
        _ => None,
    });
    let counts = Vec::from_iter(counts.map(counter));
    assert!(counts.iter().all(|count| Some(count) == counts.first()), "{counts:?}");
}

#[test]
fn later_writes_are_not_exported_through_a_pooler_and_a_cache() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let pooler = PgBouncer::start(postgres.port(), PoolMode::Transaction, 20).expect("a pooler");
    let redis = RedisServer::start(&[]).expect("Redis starts");
    let database = postgres.create_database().expect("a database");

    let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
    let url = pooler.url(database.rsplit('/').next().expect("a name"));
    command.args(LISTEN).env("KVSTORE_DATABASE_URL", url).env("REDIS_URL", redis.url());
    let server = ServerProcess::start_command(command);
    server.wait_for("the cache is on");
    later_writes_are_not_exported(&server, &server);
}

#[test]
fn exports_outlast_the_idle_limit_and_leave_the_pool_to_other_requests() {
    let database = TestDatabase::create();
    let server = database.start_node(&[&LISTEN[..], &["--database-connections", "2"]].concat());
    let mut wire = RespClient::connect(&server);
    PausedExport::prepare(&mut wire);

    let readers = [(); 3].map(|()| StalledReader::start(&server, "", ""));
    let idle = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
        AND state = 'idle in transaction' AND state_change < now() - interval '6 s'";
    eventually("the snapshots are idle", || database.sql(idle).trim() == "3");
    succeed(&mut wire, "SET k:z 1; GET k:z");

    assert_eq!(readers.map(StalledReader::last_line), [CLOSING_LINE; 3]);
    let open = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
        AND xact_start < now() - interval '6 s'";
    eventually("the snapshots end", || database.sql(open).trim() == "0");
}

#[test]
fn collections_come_last_even_if_the_server_sends_some_early() {
    let (server, _dir) = start(&["--memory-mb", "64"]);
    let mut wire = RespClient::connect(&server);
    let (padding, element) = ("\u{1f511}".repeat(240), "e".repeat(4_200));
    for first in (0..1_500).step_by(100) {
        let pushes = (first..first + 100).map(|n| format!("RPUSH {n:04}{padding} {element}"));
        succeed(&mut wire, &Vec::from_iter(pushes).join("; "));
    }
    succeed(&mut wire, "SET z last");

    let response = server.http_get("/kv-store/v1/export/");
    assert!(response.find("\"kind\":\"elements\"") < response.rfind("\"kind\":\"entries\""));
    for options in FORMATS {
        let paged = export(&server, &[options, &["--allow-changes"]].concat());
        assert!(export(&server, options) == paged, "{options:?}");
    }
}

#[test]
fn data_that_the_format_cannot_hold_fails_the_export() {
    let (server, dir) = start(&[]);
    let long_name = format!("long{}", "n".repeat(300));
    succeed(&mut RespClient::connect(&server), &format!("SET {long_name} 1; SET plain 1"));
    expect_exit(&server.client(&["import", "-"], br#"{"key":"empty","value":{}}"#), 0);

    for (format, loss) in [("resp", "an empty JSON object"), ("csv", "a long Redis name")] {
        let file = dir.path().join(format);
        let path = file.to_str().expect("UTF-8");
        let output = server.client(&["export", path, "--format", format], b"");

        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains(loss), "{output:?}");
        assert!(text(&std::fs::read(file).expect("a file")).contains("plain"));
    }
}
