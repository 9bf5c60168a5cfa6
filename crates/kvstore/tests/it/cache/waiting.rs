//! Tests that the writes that wait for space in the cache hold up no others.

use super::{KIB, MIB, metric, set};
use crate::support::{
    backend::TestDatabase,
    noise::noise,
    resp_client::{CommandArgs, LISTEN, RespClient, encode, split_command},
    running::{ServerProcess, eventually},
};

/// Starts a node whose cache is over its limit, because the database rejects every eviction.
fn start_with_full_cache(flags: &[&str]) -> (ServerProcess, TestDatabase) {
    let database = TestDatabase::create();
    let cache = ["--cache-prefix", "cache:", "--cache-max-mb", "1"];
    let server = database.start_node(&[&LISTEN[..], &cache, flags].concat());
    database.sql(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''kept''; END'; \
         CREATE TRIGGER keep BEFORE UPDATE ON kv FOR EACH ROW WHEN (NEW.value IS NULL) \
         EXECUTE FUNCTION refuse()",
    );

    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.call(&[b"SET", b"cache:large", &noise(1, 5 * MIB / 2)]).to_string(), "+OK");
    (server, database)
}

/// Sends each pipeline on its own connection, and returns once each waits or has been refused.
fn send_all(
    server: &ServerProcess,
    pipelines: impl Iterator<Item = Vec<CommandArgs>>,
) -> Vec<RespClient> {
    let delayed = || metric(server, "eviction_delayed_writes_total");
    let send = |pipeline: Vec<CommandArgs>| {
        let delayed_before = delayed();
        let mut wire = RespClient::connect(server);
        wire.send(&encode(&pipeline)).expect("an open connection");
        eventually("the write waits or has a reply", || {
            delayed() > delayed_before || wire.has_reply()
        });
        wire
    };
    pipelines.map(send).collect()
}

fn large_writes(count: usize) -> impl Iterator<Item = Vec<CommandArgs>> {
    (0..count).map(|number| {
        let key = format!("cache:{number}");
        let value = vec![b'v'; 200 * KIB];
        // A `SET` goes straight to the store, and an `APPEND` is a transaction.
        vec![if number % 2 == 0 {
            set(&key, value)
        } else {
            vec![b"APPEND".into(), key.into(), value]
        }]
    })
}

/// Lets the eviction continue, after which every write succeeds unless it was refused at once.
fn finish(database: &TestDatabase, waiting: Vec<RespClient>) -> usize {
    database.sql("DROP TRIGGER keep ON kv");
    let mut refused = 0;
    for mut wire in waiting {
        let reply = wire.next();
        if reply.starts_with('-') {
            assert!(
                reply.starts_with("-TRYAGAIN") && reply.contains("write_queue_full"),
                "{reply}"
            );
            refused += 1;
        }
    }
    refused
}

#[test]
fn waiting_writes_leave_memory_to_durable_ones() {
    let (server, database) = start_with_full_cache(&["--memory-mb", "128"]);
    let waiting = send_all(&server, large_writes(240));

    let mut wire = RespClient::connect(&server);
    for bytes in [200 * KIB, 2 * MIB] {
        assert_eq!(wire.call(&[b"SET", b"order", &noise(2, bytes)]).to_string(), "+OK");
    }
    assert!((1..220).contains(&finish(&database, waiting)));
}

#[test]
fn waiting_transactions_hold_no_locks() {
    let (server, database) = start_with_full_cache(&[]);
    // The queue is served in order, so these keep the later writes waiting.
    let waiting = send_all(&server, large_writes(100));

    let transactions = [
        "EVAL redis.call('SET',KEYS[1],1)redis.call('INCR',KEYS[2]) 2 cache:a orders",
        "EVAL redis.call('SET','cache:b',1)redis.call('INCR','orders') 0",
        "EVAL redis.call('SET',KEYS[1],1) 2 cache:c orders",
        "MSET cache:d 1 last-order 1",
        "RPUSH cache:list 1",
    ];
    let mixed = send_all(&server, transactions.into_iter().map(|line| vec![split_command(line)]));

    // None of them has been applied, and none is in the way.
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("INCR orders"), ":1");
    assert_eq!(
        wire.query("MULTI; DEL cache:list; INCR last-order; EXEC"),
        "+OK; +QUEUED; +QUEUED; [:0 :1]"
    );

    assert_eq!(finish(&database, waiting.into_iter().chain(mixed).collect()), 0);
    assert_eq!(wire.query("GET orders"), "3");
}
