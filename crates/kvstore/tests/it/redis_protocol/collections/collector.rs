//! Tests that the garbage collector deletes all internal entries (parts) of removed collections,
//! and never deletes those of live collections.

use kvstore_testkit::Faults;
use tempfile::TempDir;

use crate::support::{
    backend::{Backend, TestDatabase, TestStorage, test_each_backend},
    collections::{
        DELETED_PARTS, KINDS, PAGED_LENGTH, add, assert_all_intact, assert_intact, create_all,
        element, flags, http, metric, stored_parts, succeed, with_workers,
    },
    resp_client::RespClient,
    running::{DEADLINE, ServerProcess, eventually, expect_exit},
};

test_each_backend!(renamed_persisted_and_recreated_collections_survive);

#[track_caller]
fn wait_for_parts(database: &TestDatabase, expected: &str) {
    let mut parts = String::new();
    let waited = kvstore_testkit::wait_until("the collector", DEADLINE, || {
        parts = stored_parts(database);
        Ok(parts == expected)
    });
    assert!(waited.is_ok(), "expected the parts\n{expected}\nbut found\n{parts}");
}

/// Pipelines that remove or replace a key. `#` is a placeholder for that key.
const REMOVALS: [&str; 14] = [
    "DEL #",
    "UNLINK # absent",
    "PEXPIRE # 1",
    "EXPIRE # 0",
    "SET # text",
    "SET # text XX KEEPTTL",
    "MSET # text",
    "SET new text; RENAME new #",
    "RPUSH new a; COPY new # REPLACE; DEL new",
    "COPY kept:zset # REPLACE; DEL #",
    "RENAME # #:renamed; DEL #:renamed",
    "MOVE # 2; SELECT 2; FLUSHDB; SELECT 0",
    "MULTI; DEL #; RPUSH # small; EXEC",
    "EVAL redis.call('COPY','#','copy')redis.call('RENAME','copy','#')redis.call('DEL','#') 0",
];

#[test]
fn no_part_remains_however_a_collection_is_removed() {
    let database = TestDatabase::create();
    let server = database.start_node(&flags("100"));
    let mut wire = RespClient::connect(&server);
    create_all(&mut wire, "kept:");
    let kept = stored_parts(&database);
    assert!(kept.lines().count() > KINDS.len() * PAGED_LENGTH, "not all are paged: {kept}");

    for ((number, removal), kind) in REMOVALS.iter().enumerate().zip(KINDS.iter().cycle()) {
        let key = format!("{number}:{kind}");
        succeed(&mut wire, &add(kind, &key, 0..PAGED_LENGTH));
        succeed(&mut wire, &removal.replace('#', &key));
    }
    let all = (0..PAGED_LENGTH).map(element).collect::<Vec<_>>().join(" ");
    for (kind, removal) in [
        ("list", "LTRIM # 1 0"),
        ("list", "LPOP # 29; RPOP #"),
        ("set", "SPOP # 100"),
        ("set", &format!("SREM # {all}")),
        ("zset", "ZREMRANGEBYSCORE # -inf +inf"),
        ("zset", "ZREMRANGEBYRANK # 1 -2; ZPOPMIN #; ZPOPMAX #"),
        ("hash", &format!("HDEL # {all}")),
        ("stream", "XTRIM # MAXLEN 0"),
    ] {
        succeed(&mut wire, &add(kind, "emptied", 0..PAGED_LENGTH));
        succeed(&mut wire, &removal.replace('#', "emptied"));
    }
    create_all(&mut wire, "http:");
    http(&server, "PUT", "kv/http:list/", r#"{"value":1}"#);
    http(&server, "DELETE", "kv/http:set/", "");
    http(&server, "PATCH", "kv/http:hash/", r#"{"merge":{"new":1}}"#);
    let replacement = r#"{"type":"list","elements":["a"],"replace":true}"#;
    http(&server, "POST", "elements/http:zset/", replacement);
    expect_exit(&server.client(&["delete", "--prefix", "http:st", "--yes"], b""), 0);
    wait_for_parts(&database, &kept);

    assert_all_intact(&mut wire, "kept:");
    assert_eq!(wire.query("FLUSHALL"), "+OK");
    wait_for_parts(&database, "");
    eventually("the backlog is empty", || metric(&server, "kvstore_collector_backlog") == 0);
}

/// The collector runs continuously while clients rename collections, delete and recreate them, and
/// remove their TTLs just before they expire. Each of these can make a live collection's parts look
/// like garbage for a moment.
fn renamed_persisted_and_recreated_collections_survive(backend: Backend) {
    let (server, storage) = backend.start(&flags("1"));
    // On PostgreSQL, the collector of a second node shares no key locks with the writers.
    let _second =
        (backend == Backend::Postgres).then(|| storage.start_at("127.0.0.1:0", &flags("1")));
    let mut wire = RespClient::connect(&server);
    create_all(&mut wire, "a:");
    let recreate = |wire: &mut RespClient, kind: &str, key: &str| {
        succeed(wire, &format!("DEL {key}; {}", add(kind, key, 0..PAGED_LENGTH)));
    };
    let persist = |wire: &mut RespClient, kind: &str| {
        recreate(wire, kind, "expiring");
        for milliseconds in [20, 5, 2, 1] {
            succeed(wire, &format!("PEXPIRE expiring {milliseconds}"));
            if wire.query("PERSIST expiring") == ":0" {
                return assert_eq!(wire.query("EXISTS expiring"), ":0");
            }
            assert_intact(wire, kind, "expiring", PAGED_LENGTH);
        }
    };
    let replace = |wire: &mut RespClient, kind: &str| {
        recreate(wire, kind, "recreated");
        assert_intact(wire, kind, "recreated", PAGED_LENGTH);
    };
    type CollectionStep<'a> = &'a (dyn Fn(&mut RespClient, &str) + Sync);
    let steps: [CollectionStep<'_>; 2] = [&persist, &replace];
    let workers = steps.map(|step| {
        let (mut wire, mut kinds) = (RespClient::connect(&server), KINDS.iter().cycle());
        move || step(&mut wire, kinds.next().expect("a type"))
    });
    with_workers(workers, || {
        for kind in KINDS.iter().cycle().take(40) {
            for step in ["RENAME a:# b:#", "MOVE b:# 1; SELECT 1", "MOVE b:# 0; SELECT 0"] {
                succeed(&mut wire, &step.replace('#', kind));
            }
            succeed(&mut wire, &format!("RENAME b:{kind} a:{kind}"));
        }
    });
    assert_all_intact(&mut wire, "a:");
    assert_eq!(wire.query("FLUSHALL"), "+OK");
    match &storage {
        TestStorage::Database(database) => wait_for_parts(database, ""),
        TestStorage::Directory(_) => {
            eventually("parts are deleted", || metric(&server, DELETED_PARTS) > 0);
        }
    }
}

#[test]
fn collections_that_look_expired_under_a_wrong_clock_survive() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start(&data, &flags("1"));
    let mut wire = RespClient::connect(&server);
    create_all(&mut wire, "");
    for kind in KINDS {
        assert_eq!(wire.query(&format!("EXPIRE {kind} 7200")), ":1");
    }
    server.stop();

    let faults = Faults::new(dir.path(), "server");
    faults.shift_clock(86_400);
    let environment = faults.environment().expect("a library");
    let environment =
        environment.each_ref().map(|(name, value)| (*name, value.to_str().expect("UTF-8")));
    let server = ServerProcess::start_with(&data, &flags("1"), &environment);
    let mut wire = RespClient::connect(&server);
    // The timeout gives the collector hundreds of opportunities to run.
    assert_eq!(wire.query("DBSIZE; BLPOP list 0.5"), ":0; nil");
    faults.shift_clock(0);
    eventually("the clock is corrected", || wire.query("DBSIZE") == ":5");
    assert_all_intact(&mut wire, "");
    assert_eq!(metric(&server, DELETED_PARTS), 0);
    assert_eq!(wire.query("DEL list"), ":1");
    eventually("the collector resumes", || metric(&server, DELETED_PARTS) > 0);
}
