//! Tests that failed scripts and commands leave a collection unchanged, even if they have already
//! split pages of its B+tree or converted a JSON hash to a paged one.

use crate::support::{
    backend::TestDatabase,
    collections::{
        KINDS, PAGED_LENGTH, add, assert_all_intact, assert_intact, create_all, element, flags,
        stored_parts, succeed,
    },
    resp_client::{RespClient, SMALL_PAGES, assert_starts_with, start},
    running::ServerProcess,
};

/// Returns an `EVAL` command that runs `commands` and then fails.
fn failing_script(commands: &str) -> String {
    let calls: String = commands
        .split("; ")
        .map(|command| format!("redis.call('{}')", command.replace(' ', "','")))
        .collect();
    format!("EVAL {calls}error('failed') 0")
}

#[test]
fn failed_script_leaves_all_stored_parts_unchanged() {
    let database = TestDatabase::create();
    // Run the garbage collector only once an hour, so that it cannot hide leaked parts.
    let server = database.start_node(&flags("3600000"));
    let mut wire = RespClient::connect(&server);
    create_all(&mut wire, "");
    let before = stored_parts(&database);
    assert_ne!(before, "");
    let mut changes = vec![
        "LTRIM list 10 12; SPOP set 25; ZREMRANGEBYRANK zset 2 -2; XTRIM stream MAXLEN 1".into(),
        format!("RENAME list moved; COPY set copy; DEL zset; HDEL hash {}", element(3)),
    ];
    for kind in KINDS {
        changes.extend([add(kind, kind, PAGED_LENGTH..60), add(kind, "new", 0..PAGED_LENGTH)]);
    }
    for script in changes.iter().map(|commands| failing_script(commands)) {
        assert_starts_with(&wire.query(&script), "-ERR user_script:1: failed");
        // Here the script shares a commit with commands that succeed.
        let replies =
            wire.query(&format!("MULTI; INCR n; {script}; INCR n; EXEC; {script}; DEL n"));
        assert!(replies.matches(": failed").count() == 2 && replies.ends_with(":1"), "{replies}");
    }
    assert_eq!(stored_parts(&database), before);
    assert_all_intact(&mut wire, "");
    assert_eq!(wire.query("DBSIZE"), ":5");
}

#[test]
fn failed_script_keeps_the_other_changes_of_its_transaction() {
    let (server, _dir) = start(&SMALL_PAGES);
    let mut wire = RespClient::connect(&server);
    for (begin, end) in [("PING", "PING"), ("MULTI", "EXEC")] {
        for kind in KINDS {
            // The first script makes the collection paged, and the second one splits its pages.
            let commands = [
                add(kind, "k", 0..1),
                failing_script(&add(kind, "k", 100..130)),
                add(kind, "k", 1..PAGED_LENGTH),
                failing_script(&add(kind, "k", 100..130)),
                failing_script("RENAME k other"),
                add(kind, "k", PAGED_LENGTH..50),
            ];
            let replies = wire.query(&format!("DEL k; {begin}; {}; {end}", commands.join("; ")));
            assert_eq!(replies.matches(": failed").count(), 3, "{replies}");
            assert_intact(&mut wire, kind, "k", 50);
        }
    }
}

/// Returns whether a hash is stored as a paged collection. `HSCAN` returns any other hash in a
/// single reply with the cursor 0, regardless of `COUNT`.
fn is_paged(wire: &mut RespClient, key: &str) -> bool {
    !wire.query(&format!("HSCAN {key} 0 COUNT 1")).starts_with("[0 ")
}

fn assert_is_json_object(server: &ServerProcess, key: &str, length: usize) {
    let fields: Vec<_> =
        (0..length).map(|number| format!("{0:?}:{0:?}", element(number))).collect();
    let mut wire = RespClient::connect(server);
    assert_eq!(
        wire.query(&format!("TYPE {key}; GET {key}")),
        format!("+hash; {{{}}}", fields.join(","))
    );
}

/// 2,000 fields are several times the default size at which a hash becomes paged.
#[test]
fn hash_grows_past_the_threshold_in_pipelines_transactions_and_scripts() {
    const LENGTH: usize = 2_000;
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let writes = |key: &str| {
        let step = |start: usize| format!("{}; HLEN {key}", add("hash", key, start..start + 20));
        (0..LENGTH).step_by(20).map(step).collect::<Vec<_>>().join("; ")
    };
    let lengths: Vec<_> =
        (20..=LENGTH).step_by(20).map(|length| format!(":20; :{length}")).collect();
    let lengths = lengths.join("; ");
    assert_eq!(wire.query(&writes("pipelined")), lengths);
    let replies = wire.query(&format!("MULTI; {}; EXEC", writes("queued")));
    assert!(replies.ends_with(&format!("[{}]", lengths.replace(';', ""))), "{replies}");

    succeed(
        &mut wire,
        &format!("{}; EXPIREAT scripted 4102444800", add("hash", "scripted", 0..20)),
    );
    let script = "for i = 0, 1999 do local text = ('element-%016d'):format(i) \
        redis.call('HSET', 'scripted', text, text) end";
    assert_starts_with(
        &wire.eval(&format!("{script} error('failed')")),
        "-ERR user_script:1: failed",
    );
    assert!(!is_paged(&mut wire, "scripted"));
    assert_is_json_object(&server, "scripted", 20);
    assert_eq!(wire.eval(script), "nil");
    assert_eq!(wire.query("EXPIRETIME scripted"), ":4102444800");

    for key in ["pipelined", "queued", "scripted"] {
        assert!(is_paged(&mut wire, key), "{key}");
        assert_intact(&mut wire, "hash", key, LENGTH);
        assert_is_json_object(&server, key, LENGTH);
    }
}

#[test]
fn pipelined_scripts_share_a_commit_but_not_a_failure_or_their_arguments() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let push = "EVAL return(redis.call('RPUSH',KEYS[1],ARGV[1])+ARGV[1]) 1 list";
    let replies = wire.query(&format!("{push} 10; {push} x; {push} 20; LRANGE list 0 -1"));
    assert!(replies.starts_with(":11; -ERR") && replies.ends_with("; :22; [10 20]"), "{replies}");
    let head = server.http_get("/kv-store/v1/kv/list/");
    assert!(head.contains("\"version\":1,"), "{head}");
}
