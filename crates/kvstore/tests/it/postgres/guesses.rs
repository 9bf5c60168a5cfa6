//! Tests that the reads of a script share their round trips, and that a run on a wrong guess leaves
//! no trace.

use std::{collections::BTreeSet, fs};

use kvstore_testkit::{FAKE_CITUS_CATALOG, PostgresOptions, PostgresServer};

use super::pooler::serve;
use crate::support::{
    backend::Backend,
    collections::{PAGED_LENGTH, add, element, flags, succeed},
    resp_client::{LISTEN, RespClient, TIMEOUT_ERROR, script},
    running::{PRODUCTION_LIMITS, ServerProcess, eventually},
};

/// A node whose database logs every statement with its parameters.
struct LoggedNode {
    node: ServerProcess,
    postgres: PostgresServer,
}

impl LoggedNode {
    fn start(setup: &str) -> Self {
        let options = PostgresOptions::with_settings(&[("log_statement", "all")]);
        let postgres = PostgresServer::start(options).expect("a server");
        let url = postgres.url("postgres");
        if !setup.is_empty() {
            serve(&url, &[]).stop();
            postgres.sql("postgres", setup).expect("the setup");
        }
        Self { node: serve(&url, &flags("3600000")), postgres }
    }

    /// Returns the parameters of the reads that the database has run during `work`.
    fn reads_during(&self, work: impl FnOnce()) -> Vec<String> {
        let log = || fs::read_to_string(self.postgres.log()).expect("a log");
        let start = log().len();
        work();

        let log = log().split_off(start);
        let reads = log.split("LOG:  ").filter(|entry| entry.contains("END\n\tFROM kv"));
        let parameters =
            reads.filter_map(|entry| entry.split_once("parameters: ")?.1.lines().next());
        parameters.map(String::from).collect()
    }
}

#[test]
fn undeclared_keys_share_their_reads() {
    const READ_ALL: &str = "local sum = 0 for i = 1, COUNT do \
        sum = sum + (tonumber(redis.call(COMMAND)) or 0) end return sum";
    for setup in ["", FAKE_CITUS_CATALOG] {
        let logged = LoggedNode::start(setup);
        let mut wire = RespClient::connect(&logged.node);
        let padding = "v".repeat(5_000);
        wire.eval(&format!(
            "for i = 1, 400 do redis.call('SET', 'job:text' .. i, 1) \
             redis.call('HSET', 'job:hash' .. i, 'n', 1) end \
             for i = 1, 40 do redis.call('SET', 'job:large' .. i, '{padding}') end"
        ));

        for (command, count, sum) in [
            ("'GET', 'job:missing' .. i", 40, 0),
            ("'GET', 'job:missing' .. i", 400, 0),
            ("'GET', 'job:text' .. i", 40, 40),
            ("'EXISTS', 'job:text' .. i * 2", 400, 200),
            ("'HINCRBY', 'job:hash' .. i, 'n', 1", 400, 800),
            ("'HSET', 'job:new' .. i, 'n', 1", 40, 40),
            ("'GETRANGE', 'job:large' .. i, 0, 0", 40, 0),
        ] {
            let text = READ_ALL.replace("COUNT", &count.to_string()).replace("COMMAND", command);
            let mut reads = logged.reads_during(|| assert_eq!(wire.eval(&text), format!(":{sum}")));
            reads.retain(|read| read.contains("job:"));
            assert!((1..=3).contains(&reads.len()), "{} reads for {command}", reads.len());
        }
    }
}

#[test]
fn members_of_a_paged_collection_share_their_reads() {
    let logged = LoggedNode::start("");
    let mut wire = RespClient::connect(&logged.node);
    for (kind, command) in [("set", "SISMEMBER"), ("zset", "ZSCORE"), ("hash", "HEXISTS")] {
        succeed(&mut wire, &add(kind, kind, 0..PAGED_LENGTH));
        let text = format!(
            "local found = 0 for i = 20, 59 do \
             local reply = redis.call('{command}', KEYS[1], string.format('element-%016d', i)) \
             if reply and reply ~= 0 then found = found + 1 end end return found"
        );

        let mut reads = logged.reads_during(|| {
            assert_eq!(wire.pipeline(&[script(&text, &[kind])]).unwrap()[0].to_string(), ":10");
        });
        // The key of a page has a dot, whereas that of an index entry has a second colon.
        reads.retain(|read| read.contains("kv-part:t") && !read.contains('.'));
        assert_eq!(reads.len(), 1, "{kind}: {reads:?}");
    }
}

#[test]
fn no_read_has_an_empty_list_of_keys() {
    let logged = LoggedNode::start("");
    let mut wire = RespClient::connect(&logged.node);
    let reads = logged.reads_during(|| {
        for count in [0, 1, 17, 60, 64, 200] {
            let keys = Vec::from_iter((0..count).map(element));
            let keys = Vec::from_iter(keys.iter().map(String::as_str));
            for _ in 0..10 {
                wire.pipeline(&[script("return 1", &keys)]).expect("a reply");
            }
        }
        succeed(&mut wire, "PING; MULTI; EXEC; MULTI; PING; EXEC; SCAN 0; KEYS none*; DBSIZE");
        succeed(&mut wire, "SORT none BY weight* GET value*");
    });

    assert!(reads.len() >= 50, "{reads:?}");
    assert_eq!(reads.iter().filter(|read| read.starts_with("$1 = '{}'")).count(), 0);
}

/// Each script would reply differently, fail or write something else if its keys were missing.
const SCRIPTS: [&str; 10] = [
    "return redis.call('GET', 'first')",
    "return #redis.call('GET', 'first')",
    "if redis.call('EXISTS', 'first') == 0 then error('missing') end return 1",
    "return redis.call('LPUSH', 'first', 1)",
    "if not redis.call('GET', 'first') then redis.call('SET', 'trace', 1) end",
    "if not redis.call('GET', 'first') then redis.call('FLUSHDB') end",
    // Each key names the next one, so the guesses are wrong in more than three runs.
    "local key = 'first' for i = 1, 6 do key = redis.call('GET', key) or key end return key",
    "local i = 0 repeat i = i + 1 until redis.call('EXISTS', 'link' .. i) == 1 return i",
    "return {redis.call('ZADD', 'zset', 99, 'element-0000000000000003'), \
     redis.call('ZREM', 'zset', 'element-0000000000000004'), redis.call('ZRANGE', 'zset', 0, -1)}",
    "return redis.call('RENAME', 'first', 'renamed')",
];

#[test]
fn scripts_have_the_same_effects_as_on_embedded_storage() {
    let servers = [Backend::Embedded, Backend::Postgres].map(|it| it.start(&flags("3600000")));
    let mut wires = servers.each_ref().map(|(server, _)| RespClient::connect(server));
    let links = "MSET first link1 link1 link2 link2 link3 link3 link4 link4 link5 link5 last";
    let setup = format!("FLUSHALL; {links}; {}", add("zset", "zset", 0..PAGED_LENGTH));

    // The scripts run one at a time, and then all of them in one transaction.
    for texts in SCRIPTS.chunks(1).chain([&SCRIPTS[..]]) {
        let [embedded, postgres] = wires.each_mut().map(|wire| {
            succeed(wire, &setup);
            let calls = Vec::from_iter(texts.iter().map(|text| script(text, &[])));
            let replies = wire.pipeline(&calls).expect("replies");
            (replies, wire.query("MGET first renamed trace; ZRANGE zset 0 -1; DBSIZE"))
        });
        assert_eq!(postgres, embedded, "{texts:?}");
    }
}

#[test]
fn wrong_guess_publishes_logs_and_tracks_nothing() {
    const SCRIPT: &str = "redis.log(redis.LOG_WARNING, 'before the read') \
        local outcome = redis.call('GET', 'present') and 'right' or 'wrong' \
        redis.log(redis.LOG_WARNING, 'a ' .. outcome .. ' guess') \
        redis.call('PUBLISH', 'channel', outcome) \
        redis.call('GET', outcome) \
        redis.pcall(outcome .. 'command') \
        redis.pcall('SET', 'key', 1, outcome == 'right' and 'IFEQ' or 'IFNE', 1)";
    let arguments = [&LISTEN[..], &["--log", "debug"]].concat();
    let (node, _storage) = Backend::Postgres.start(&arguments);
    let [mut wire, mut subscriber, mut writer] = [(); 3].map(|()| RespClient::connect(&node));
    succeed(&mut subscriber, "SUBSCRIBE channel");
    succeed(&mut wire, "SET present 1; HELLO 3; CLIENT TRACKING ON");
    eventually("the node tracks keys", || {
        // The node invalidates a key at once while it does not follow the change feed yet.
        succeed(&mut wire, "GET present");
        writer.query("INFO stats").contains("tracking_total_keys:1")
    });
    while wire.has_reply() {
        wire.next();
    }

    assert_eq!(wire.eval(SCRIPT), "nil");
    assert_eq!(subscriber.next(), "[message channel right]");
    succeed(&mut writer, "SET wrong 1");
    succeed(&mut writer, "SET right 1");
    assert_eq!(wire.next(), "[invalidate [right]]");

    let log = node.stop();
    for (text, count) in [
        ("before the read", 1),
        ("a right guess", 1),
        ("RIGHTCOMMAND", 1),
        ("SET IFEQ", 1),
        ("SET IFNE", 0),
        ("a wrong guess", 0),
        ("WRONG", 0),
    ] {
        assert_eq!(log.matches(text).count(), count, "{text}: {log}");
    }
}

#[test]
fn wrong_guess_logs_no_exceeded_limit() {
    const LIMITS: [&str; 2] = ["'SETRANGE', 's', 500000000, 'x'", "'SELECT', 1000000"];
    const WARNINGS: [&str; 2] = ["raise --max-value-bytes", "DB index is out of range"];

    for (key, count) in [("present", 0), ("missing", 1)] {
        let (node, _storage) = Backend::Postgres.start(&LISTEN);
        let mut wire = RespClient::connect(&node);
        succeed(&mut wire, "SET present 1");
        for command in LIMITS {
            let text = format!("if not redis.call('GET', '{key}') then redis.pcall({command}) end");
            assert_eq!(wire.eval(&text), "nil");
        }

        let log = node.stop();
        assert_eq!(WARNINGS.map(|text| log.matches(text).count()), [count; 2], "{key}: {log}");
    }
}

#[test]
fn wrong_guess_changes_neither_random_numbers_nor_json_settings() {
    let (node, _storage) = Backend::Postgres.start(&LISTEN);
    let mut wire = RespClient::connect(&node);
    succeed(&mut wire, "SET present 1");

    let text = "if not redis.call('GET', 'present') then \
        math.randomseed(42) cjson.encode_max_depth(1) end \
        return {cjson.encode_max_depth(), math.random(1e9), math.random(1e9)}";
    let replies = BTreeSet::from_iter((0..30).map(|_| wire.eval(text)));
    assert_eq!(replies.len(), 30, "{replies:?}");
    assert!(replies.iter().all(|reply| reply.starts_with("[:1000 ")), "{replies:?}");
}

/// Otherwise a script that chooses a random key would prefer the missing ones.
#[test]
fn script_draws_the_same_numbers_after_a_wrong_guess() {
    let (node, _storage) = Backend::Postgres.start(&LISTEN);
    let mut wire = RespClient::connect(&node);
    wire.eval("for i = 1, 1000 do redis.call('SET', 'key' .. i, 1) end");

    // With new numbers, a script would be repeated until it draws a missing key.
    let text = "return redis.call('EXISTS', 'key' .. math.random(2000))";
    let found = (0..400).filter(|_| wire.eval(text) == ":1").count();
    // The expected number is 200, and these bounds are eight standard deviations away from it.
    assert!((120..=280).contains(&found), "{found} of 400 keys existed");
}

#[test]
fn slow_run_on_a_wrong_guess_does_not_fail_the_script() {
    let (node, _storage) = Backend::Postgres.start(&[&LISTEN[..], &PRODUCTION_LIMITS].concat());
    let mut wire = RespClient::connect(&node);
    succeed(&mut wire, "SET present 1");

    assert_eq!(wire.eval("while not redis.call('GET', 'present') do end return 1"), ":1");
    assert_eq!(wire.eval("while not redis.call('GET', 'missing') do end"), TIMEOUT_ERROR);
}

#[test]
fn loop_on_a_wrong_guess_is_ended_early() {
    // Each loop ends only if its data exists.
    const LOOPS: [&str; 4] = [
        "while not redis.call('GET', 'present') do end",
        "while redis.call('LPOP', 'jobs') ~= 'last' do end",
        "while not redis.call('HGET', KEYS[1], 'element-0000000000000007') do end",
        "local step, i = redis.call('STRLEN', 'present'), 0 while i < 1 do i = i + step end",
    ];
    let (node, _storage) =
        Backend::Postgres.start(&[&flags("3600000")[..], &PRODUCTION_LIMITS].concat());
    let mut wire = RespClient::connect(&node);
    succeed(&mut wire, &format!("SET present 1; {}", add("hash", "hash", 0..PAGED_LENGTH)));

    for text in LOOPS {
        succeed(&mut wire, "RPUSH jobs first last");
        let before = cpu_seconds(&node);
        let reply = wire.pipeline(&[script(&format!("{text} return 1"), &["hash"])]);

        assert_eq!(reply.unwrap()[0].to_string(), ":1");
        let used = cpu_seconds(&node) - before;
        assert!(used < 1.0, "{used} s of CPU time for {text}");
    }
}

fn cpu_seconds(node: &ServerProcess) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid())).expect("a process");
    let user_ticks = stat.rsplit(") ").next().and_then(|fields| fields.split(' ').nth(11));
    user_ticks.expect("the field").parse::<f64>().expect("a number") / 100.0
}

#[test]
fn wrong_guess_leaves_nothing_in_the_variables_of_a_library() {
    let (node, _storage) = Backend::Postgres.start(&flags("3600000"));
    let mut wire = RespClient::connect(&node);
    succeed(&mut wire, &format!("SET present 1; {}", add("hash", "hash", 0..PAGED_LENGTH)));

    for read in ["'EXISTS', 'present'", "'HEXISTS', keys[1], 'element-0000000000000007'"] {
        let library = format!(
            "#!lua name=cache\nlocal cached redis.register_function('cached', function(keys) \
             cached = cached or redis.call({read}) return cached end)"
        );
        let load = ["FUNCTION", "LOAD", "REPLACE", &library].map(|part| part.as_bytes().to_vec());
        assert_eq!(wire.pipeline(&[load.to_vec()]).unwrap()[0].to_string(), "cache");
        for _ in 0..10 {
            assert_eq!(wire.query("FCALL cached 1 hash"), ":1", "{read}");
        }
    }
}

#[test]
fn later_wrong_guess_leaves_nothing_of_an_earlier_command() {
    const LIBRARY: &str = "#!lua name=once\nlocal is_done \
        redis.register_function('once', function(keys) \
        if not is_done then is_done = redis.call('SET', keys[1], 'written') end end)";
    let (node, _storage) = Backend::Postgres.start(&LISTEN);
    let mut wire = RespClient::connect(&node);
    succeed(&mut wire, "SET present 1");

    // Each version of the library starts with new variables, on whichever thread it runs.
    for version in 0..10 {
        let library = format!("{LIBRARY} -- {version}");
        let loaded = wire.call(&[b"FUNCTION", b"LOAD", b"REPLACE", library.as_bytes()]);
        assert_eq!(loaded.to_string(), "once");

        let guess = "EVAL return(redis.call('GET','present')) 0";
        succeed(&mut wire, &format!("MULTI; FCALL once 1 key{version}; {guess}; EXEC"));
        assert_eq!(wire.query(&format!("GET key{version}")), "written");
    }
}
