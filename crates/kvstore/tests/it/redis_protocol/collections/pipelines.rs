//! Tests that the commands which arrive together share one commit, and still fail independently.

use std::collections::BTreeSet;

use kvstore_testkit::{PostgresOptions, PostgresServer};
use serde_json::Value;

use super::nodes::{on_a_cluster, on_a_cluster_with};
use crate::{
    redis_protocol::backends::serve_postgres,
    support::{
        backend::{Backend, test_each_backend},
        collections::{create_all, flags, succeed},
        resp_client::{LISTEN, RespClient, TIMEOUT_ERROR, split_command, start},
        running::{PRODUCTION_LIMITS, ServerProcess, eventually},
    },
};

test_each_backend!(mixed_pipeline_costs_one_commit);

fn mixed_pipeline_costs_one_commit(backend: Backend) {
    let (server, _storage) = backend.start(&flags("60000"));
    count_commits(&server);
}

#[test]
fn mixed_pipeline_costs_one_commit_on_every_cluster_node() {
    on_a_cluster(&[
        |nodes| nodes.iter().for_each(|node| count_commits(node)),
        follower_keeps_its_database_and_subscribers,
    ]);
}

/// Each of 64 operations writes its own key, so the number of revisions is the number of commits.
fn count_commits(server: &ServerProcess) {
    let mut wire = RespClient::connect(server);
    succeed(&mut wire, "FLUSHALL");
    create_all(&mut wire, "");
    let sha = wire.query("SCRIPT LOAD return(redis.call('INCR',KEYS[1]))");
    let script = format!("EVALSHA {sha} 1 @; GET @");
    let kinds = [
        ("GET @; SET @ 1; EXPIRE @ 600", "nil; +OK; :1"),
        ("MULTI; INCR @; EXPIRE @ 600; EXEC", "+OK; +QUEUED; +QUEUED; [:1 :1]"),
        (&script, ":1; 1"),
        ("PING; INCR @; SELECT 1; GET @; SELECT 0", "+PONG; :1; +OK; nil; +OK"),
        (
            "SADD @ a; ZSCORE zset none; GET",
            ":1; nil; -ERR wrong number of arguments for 'get' command",
        ),
        ("INCR @; MULTI; GET @; EXEC; PUBLISH news 1", ":1; +OK; +QUEUED; [1]; :0"),
    ];
    let mut counts = Vec::new();
    for (mix, kinds) in kinds.chunks(1).chain([&kinds[..5], &kinds]).enumerate() {
        let (commands, replies): (Vec<_>, Vec<_>) = (0..64)
            .zip(kinds.iter().cycle())
            .map(|(number, (commands, replies))| {
                (commands.replace('@', &format!("{mix}-{number}")), *replies)
            })
            .unzip();
        assert_eq!(wire.query(&commands.join("; ")), replies.join("; "));
        let response = server.http_get(&format!("/kv-store/v1/kv/?prefix={mix}-"));
        let page: Value = serde_json::from_str(response.rsplit("\r\n\r\n").next().expect("a body"))
            .expect("JSON");
        let entries = page.get("results").and_then(Value::as_array).expect("entries");
        let commits: BTreeSet<_> =
            entries.iter().map(|entry| entry["revision"].as_u64().expect("a revision")).collect();
        counts.push(commits.len());
        assert_eq!(entries.len(), 64);
    }
    assert_eq!(counts, [1; 8], "the commits of each mix");
}

fn follower_keeps_its_database_and_subscribers(nodes: &[&ServerProcess]) {
    let [mut wire, mut subscriber] =
        [(); 2].map(|()| RespClient::connect(nodes.last().expect("a node")));
    assert_eq!(wire.query("SET k 0; SELECT 2; INCR k"), "+OK; +OK; :1");
    assert_eq!(wire.query("GET k"), "1");
    succeed(&mut subscriber, "SUBSCRIBE news");
    let sha = wire.query("SCRIPT LOAD return(redis.call(unpack(ARGV)))");
    for (command, reply, count) in
        [("PUBSUB NUMSUB news", "[news :1]", 2), ("GET k", "3", 3), ("PUBLISH news a", ":1", 4)]
    {
        assert_eq!(
            wire.query(&format!("INCR k; EVALSHA {sha} 0 {command}")),
            format!(":{count}; {reply}")
        );
    }
}

#[test]
fn slow_script_does_not_hold_the_keys_of_its_group_in_a_cluster() {
    on_a_cluster_with(&PRODUCTION_LIMITS, &[slow_script_leaves_its_group]);
}

/// The first write is committed and both keys are free while the script runs into its time limit.
fn slow_script_leaves_its_group(nodes: &[&ServerProcess]) {
    let [mut wire, mut other, mut earlier] =
        [(); 3].map(|()| RespClient::connect(nodes.last().expect("a node")));
    let sha = wire.query("SCRIPT LOAD repeat\tuntil(false)");
    let commands = format!("INCR a\r\nEVALSHA {sha} 0\r\nINCR b\r\nSELECT 1\r\nINCR b\r\n");
    earlier.send(format!("EVALSHA {sha} 0\r\n").as_bytes()).expect("sent");
    wire.send(commands.as_bytes()).expect("sent");
    eventually("the first write is committed", || other.query("GET a") == "1");
    assert_eq!(other.query("INCR a; INCR b"), ":2; :1");
    assert!(!earlier.has_reply(), "the group held its keys until the time limit of a script");
    assert_eq!([(); 5].map(|()| wire.next()), [":1", TIMEOUT_ERROR, ":2", "+OK", ":1"]);
}

/// Returns the replies, with only the code of each error.
fn codes(wire: &mut RespClient, commands: &str) -> String {
    let commands: Vec<_> = commands.split("; ").map(split_command).collect();
    let replies = wire.pipeline(&commands).expect("replies");
    let code = |reply: String| reply.split(' ').next().expect("a word").to_owned();
    replies.iter().map(ToString::to_string).map(code).collect::<Vec<_>>().join(" ")
}

#[test]
fn full_disk_rejects_only_the_writes_that_add_data() {
    let (server, storage) = Backend::Embedded.start(&LISTEN);
    succeed(&mut RespClient::connect(&server), "SET a old; RPUSH jobs first second");
    server.stop();
    let server = storage
        .start_at("127.0.0.1:0", &[LISTEN, ["--free-space-floor-mb", "1000000000"]].concat());
    assert_eq!(
        codes(
            &mut RespClient::connect(&server),
            "SET b new; GET b; GET a; LPOP jobs; RPUSH more x; MULTI; SET c 1; EXEC; EXISTS c more"
        ),
        "-OOM nil old first -OOM +OK +QUEUED -OOM :0"
    );
}

#[test]
fn select_takes_effect_although_its_group_fails() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let server = serve_postgres(&postgres.url("postgres"));
    let mut wire = RespClient::connect(&server);
    postgres.stop().expect("PostgreSQL stops");
    assert_eq!(
        codes(&mut wire, "INCR a; PING; GET a; SELECT 3; INCR a"),
        "-TRYAGAIN +PONG -TRYAGAIN +OK -TRYAGAIN"
    );
    assert!(wire.query("CLIENT INFO").contains(" db=3 "));
}

#[test]
fn exec_sees_and_keeps_the_earlier_changes_to_a_hash() {
    let (server, _dir) = start(&["--max-value-bytes", "4096"]);
    let (mut wire, long) = (RespClient::connect(&server), "x".repeat(5_000));
    succeed(&mut wire, &format!("HSET h padding {long:.600} n 0; WATCH h"));
    assert_eq!(codes(&mut wire, "HINCRBY h n 1; MULTI; DEL h; EXEC"), ":1 +OK +QUEUED nil");
    assert_eq!(
        codes(
            &mut wire,
            &format!("HINCRBY h n 1; MULTI; HINCRBY h n 10; SET k {long}; EXEC; HGET h n")
        ),
        ":2 +OK +QUEUED +QUEUED -ERR 2"
    );
    assert_eq!(wire.query("HGET h n"), "2");
}
