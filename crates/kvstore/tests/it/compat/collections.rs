//! Tests collections that earlier versions stored, by reading and changing them through the Redis
//! port. Each set `stored/collections-N/` was written with data format N and contains the same
//! small and paged collections in every kind of storage:
//!
//! ```text
//! killed.tar.zst   the data directory of a killed standalone node
//! backup.tar.zst   a backup of that node
//! archive.tar.zst  its archive
//! node-0.tar.zst   the data directory of a killed cluster node
//! dump.sql.zst     a PostgreSQL database
//! ```

use std::path::{Path, PathBuf};

use kvstore_testkit::PostgresServer;
use tempfile::TempDir;

use super::{
    fixture_path,
    stored::{data_sets, load_dump},
    tarball,
};
use crate::support::{
    cluster_nodes::TestCluster,
    resp_client::RespClient,
    running::{ServerProcess, eventually, expect_exit, kvstore, run},
};

pub(super) const REDIS: [&str; 2] = ["--redis-listen", "127.0.0.1:0"];
/// The key prefixes and the number of elements of the stored collections.
const SIZES: [(&str, usize); 2] = [("small", 3), ("paged", 600)];
/// The element that is long enough to be stored outside its page.
const LONG_ELEMENT: usize = 300;
/// Compares a stored element with bytes that are not valid UTF-8.
const BINARY_CHECK: &str = r"EVAL return(redis.call('LINDEX','binary',0)=='\255\0') 0";

/// Returns a stored element. This function must never change, because the stored data sets contain
/// its output.
fn element(number: usize) -> String {
    format!("é{number:04}{}", "x".repeat(if number == LONG_ELEMENT { 3_000 } else { 30 }))
}

/// Calls `words` with the number, text and sorted-set score of each element, and joins the results
/// with spaces. Four consecutive elements share each score.
fn each(count: usize, words: impl Fn(usize, &str, usize) -> String) -> String {
    let all = (0..count).map(|number| words(number, &element(number), number / 4));
    all.collect::<Vec<_>>().join(" ")
}

pub(super) fn write_collections(server: &ServerProcess) {
    let mut client = RespClient::connect(server);
    let mut write = |command: &str| {
        let reply = client.query(command);
        assert!(!reply.starts_with('-'), "{reply}");
    };
    write(r"EVAL return(redis.call('RPUSH','binary','\255\0')) 0");
    for (size, count) in SIZES {
        for number in 0..count {
            let (element, score) = (element(number), number / 4);
            write(&format!("RPUSH {size}:list {element}"));
            write(&format!("SADD {size}:set {element}"));
            write(&format!("ZADD {size}:zset {score}.5 {element}"));
            write(&format!("XADD {size}:stream 1-{number} f {element}"));
            write(&format!("HSET {size}:hash f{number:04} {element}"));
        }
    }
    // Check that the collections are paged. The listing shows a B+tree reference for the list, the
    // set, the sorted set and the stream. The hash is not counted, because the listing shows it as
    // a JSON object even if it is paged.
    let heads = server.http_get("/kv-store/v1/kv/?prefix=paged");
    assert_eq!(heads.matches("tree").count(), 4, "{heads}");
    assert_collections_intact(server);
}

/// Asserts the reply to a command, which must be safe to repeat.
#[track_caller]
pub(super) fn assert_reply(server: &ServerProcess, command: &str, expected: &str) {
    let mut reply = String::new();
    // A stalled machine can make a cluster node reject reads for a while.
    eventually("the server replies", || {
        let Ok(received) = RespClient::connect(server).try_query(command) else { return false };
        reply = received;
        !reply.starts_with("-TRYAGAIN") && !reply.starts_with("-CLUSTERDOWN")
    });
    assert_eq!(reply, expected, "{command}");
}

/// Asserts that the server has the stored collections, with working member indexes.
#[track_caller]
fn assert_collections_intact(server: &ServerProcess) {
    let expect = |command: &str, expected: &str| assert_reply(server, command, expected);
    expect(BINARY_CHECK, ":1");
    for (size, count) in SIZES {
        let elements = each(count, |_, element, _| element.to_owned());
        expect(&format!("LRANGE {size}:list 0 -1"), &format!("[{elements}]"));
        expect(&format!("SMEMBERS {size}:set"), &format!("[{elements}]"));
        let scored = each(count, |_, element, score| format!("{element} {score}.5"));
        expect(&format!("ZRANGE {size}:zset 0 -1 WITHSCORES"), &format!("[{scored}]"));
        let entries = each(count, |number, element, _| format!("[1-{number} [f {element}]]"));
        expect(&format!("XRANGE {size}:stream - +"), &format!("[{entries}]"));
        let fields = each(count, |number, element, _| format!("f{number:04} {element}"));
        expect(&format!("HGETALL {size}:hash"), &format!("[{fields}]"));
        let (number, member) = (count / 2, element(count / 2));
        expect(&format!("LPOS {size}:list {member}"), &format!(":{number}"));
        expect(&format!("SISMEMBER {size}:set {member}"), ":1");
        expect(&format!("ZRANK {size}:zset {member}"), &format!(":{number}"));
        expect(&format!("HGET {size}:hash f{number:04}"), &member);
    }
}

/// Reads the collections and then adds an element to each of them. The writes depend on stored
/// metadata, such as the length of a list and the last ID of a stream.
#[track_caller]
fn assert_collections_usable(server: ServerProcess) {
    assert_collections_intact(&server);
    let mut client = RespClient::connect(&server);
    for (size, count) in SIZES {
        let replies = client.query(&format!(
            "RPUSH {size}:list new; SADD {size}:set new; ZADD {size}:zset 1 new; \
             XADD {size}:stream 1-* f new; HSET {size}:hash new new; RENAME {size}:list moved"
        ));
        assert_eq!(replies, format!(":{}; :1; :1; 1-{count}; :1; +OK", count + 1));
    }
    server.stop();
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn sets() -> impl Iterator<Item = PathBuf> {
    data_sets("collections-").into_iter().map(|set| fixture_path("stored").join(set))
}

pub(super) fn serve_postgres(url: &str) -> ServerProcess {
    let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
    command.args(["--database-url", url]).args(REDIS);
    ServerProcess::start_command(command)
}

/// Checks and restores the files of a standalone node in a set, and passes each result to `check`.
pub(super) fn serve_standalone_copies(set: &Path, check: fn(ServerProcess)) {
    let dir = TempDir::new().expect("a directory");
    for name in ["killed", "backup", "archive"] {
        tarball::unpack(&set.join(format!("{name}.tar.zst")), dir.path());
        let mut data = dir.path().join(name);
        expect_exit(&run(kvstore(&["check", text(&data)]), b""), 0);
        if name != "killed" {
            let restored = data.with_extension("restored");
            let restore = kvstore(&["restore", text(&data), "--data-dir", text(&restored)]);
            expect_exit(&run(restore, b""), 0);
            data = restored;
        }
        check(ServerProcess::start(&data, &REDIS));
    }
}

/// Recovers a cluster from the node in a set, and passes that node to `check`.
pub(super) fn serve_cluster_node(set: &Path, check: fn(&ServerProcess)) {
    let nodes = TestCluster::new(3);
    tarball::unpack(&set.join("node-0.tar.zst"), nodes.dir());
    nodes.run_offline("recover", 0, 0);
    let server = nodes.spawn(0, &[0, 1, 2], &REDIS);
    eventually("the node is ready", || server.http_get("/readyz").contains(" 200 "));
    check(&server);
    server.stop();
}

#[test]
fn collections_in_data_directories_backups_and_archives_are_intact() {
    for set in sets() {
        serve_standalone_copies(&set, assert_collections_usable);
    }
}

#[test]
fn collections_of_a_cluster_node_are_intact() {
    for set in sets() {
        serve_cluster_node(&set, assert_collections_intact);
    }
}

#[test]
fn collections_in_postgres_are_intact() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    for set in sets() {
        assert_collections_usable(serve_postgres(&load_dump(&postgres, &set)));
    }
}
