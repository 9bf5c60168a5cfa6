//! Tests `SORT` and `SORT_RO`. The differential test compares their options with Redis.

use kvstore_testkit::{PostgresOptions, PostgresServer};
use tempfile::TempDir;

use super::{
    access::{ROOT_TOKEN, authenticate, run_token_command, start_with_root_token},
    backends::{reset_cluster, serve_postgres},
    differential::{compare, generator::CommandMix},
};
use crate::support::{
    cluster_nodes::TestCluster,
    collections::{add, element, items, succeed, with_workers},
    resp_client::{LISTEN, RespClient, SMALL_PAGES, assert_starts_with, port, start},
    running::ServerProcess,
};

const DATA: &str = "FLUSHALL; RPUSH l 2 10 1; SADD s 2 10 1; ZADD z 1 2 2 10 3 1; \
    MSET w:1 30 w:2 20 w:10 10; HSET o:1 n b; HSET o:2 n a";

/// Each pipeline starts with `DATA`.
const CASES: &[(&str, &str)] = &[
    ("SORT l; SORT s DESC; SORT_RO z ALPHA; SORT absent", "[1 2 10]; [10 2 1]; [1 10 2]; []"),
    ("SORT l BY w:* LIMIT 1 5; SORT l BY o:*->n ALPHA", "[2 1]; [10 2 1]"),
    ("SORT l GET # GET o:*->n GET w:*", "[1 b 30 2 a 20 10 nil 10]"),
    ("SORT l GET o:* GET w:*->n GET w:1 LIMIT 0 1", "[nil nil nil]"),
    ("SORT z BY nosort DESC LIMIT 1 2; SORT l BY nosort LIMIT -1 2", "[10 2]; [2 10]"),
    ("EVAL return(redis.call('SORT','s','BY','nosort')) 0", "[1 10 2]"),
    ("SORT l GET o:*->n STORE l; LRANGE l 0 -1", ":3; [b a ]"),
    ("EXPIRE w:1 900; SORT l STORE w:1; TTL w:1; TYPE w:1", ":1; :3; :-1; +list"),
    ("SORT absent STORE l; EXISTS l", ":0; :0"),
    ("SORT l BY o:*->n", "-ERR One or more scores can't be converted into double"),
    ("SORT o:1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
    ("SORT_RO l STORE d; SORT l LIMIT x", "-ERR syntax error; -ERR syntax error"),
    ("MULTI; SET w:1 0; SORT_RO l BY w:*; EXEC", "+OK; +QUEUED; +QUEUED; [+OK [1 10 2]]"),
    ("HEXPIRE o:1 900 FIELDS 1 n; SORT l GET o:*->n", "[:1]; [b a nil]"),
    (
        "COPY l l DB 1; SELECT 1; SET w:2 x; SORT l GET w:*; SELECT 0",
        ":1; +OK; +OK; [nil x nil]; +OK",
    ),
    ("COMMAND GETKEYS SORT l STORE a GET store BY store STORE d LIMIT 0 1", "[l d]"),
    ("COMMAND GETKEYS SORT store BY store ALPHA; COMMAND GETKEYS SORT_RO l", "[store]; [l]"),
];

fn check_cases(server: &ServerProcess) {
    let mut wire = RespClient::connect(server);
    for (pipeline, expected) in CASES {
        succeed(&mut wire, DATA);
        assert_eq!(wire.query(pipeline), *expected, "{pipeline}");
    }
}

/// A writer moves one value between the keys of the first and the last element, and counts the moves
/// in two other keys. Every reply must have the value once, and two equal counts.
fn check_consistency(writer: &ServerProcess, reader: &ServerProcess) {
    let mut wire = RespClient::connect(reader);

    // The longer list has more keys than the store can read at one point in time.
    for length in [300, 1_500] {
        let first = element(0);
        let last = element(length - 1);
        let list = add("list", "l", 0..length);
        succeed(&mut wire, &format!("FLUSHALL; {list}; MSET v:{first} x n:{first} 0 n:{last} 0"));

        let mut writer = RespClient::connect(writer);
        let move_twice = || {
            for (from, to) in [(&first, &last), (&last, &first)] {
                let block =
                    format!("MULTI; RENAME v:{from} v:{to}; INCR n:{from}; INCR n:{to}; EXEC");
                succeed(&mut writer, &block);
            }
        };

        with_workers([move_twice], || {
            for _ in 0..10 {
                let values = present_values(&mut wire, "v:*");
                assert_eq!(values, ["x"]);

                let counts = present_values(&mut wire, "n:*");
                assert!(matches!(&*counts, [a, b] if a == b), "{counts:?}");
            }
        });
    }
}

fn present_values(wire: &mut RespClient, pattern: &str) -> Vec<String> {
    let reply = wire.call(&[b"SORT", b"l", b"BY", b"nosort", b"GET", pattern.as_bytes()]);
    items(reply).iter().map(ToString::to_string).filter(|value| value != "nil").collect()
}

#[test]
fn single_node_sorts_one_state() {
    let (server, _dir) = start(&[]);
    check_cases(&server);
    check_consistency(&server, &server);
}

#[test]
fn every_cluster_node_sorts_one_state() {
    let nodes = TestCluster::new(3);
    let servers = nodes.spawn_members(&LISTEN);
    reset_cluster(&servers);

    servers.iter().for_each(check_cases);
    check_consistency(&servers[0], &servers[1]);
}

#[test]
fn postgres_nodes_sort_one_state() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let first = serve_postgres(&postgres.url("postgres"));
    let second = serve_postgres(&postgres.url("postgres"));

    check_cases(&first);
    check_consistency(&first, &second);
}

#[test]
fn random_sorts_match_redis() {
    for (version, seed, pages) in [("2", 301, &SMALL_PAGES[..]), ("3", 302, &[])] {
        let (server, _dir) = start(pages);
        compare(port(&server), version, CommandMix::Sorts, seed, 5_000);
    }
}

#[test]
fn patterns_see_unwritten_hashes_and_long_binary_names() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);

    // The edits of a hash of this size stay in a cache until its pipeline ends.
    let padding = "p".repeat(600);
    succeed(&mut wire, &format!("RPUSH l 1; HSET o:1 n old padding {padding}"));
    assert_eq!(wire.query("HSET o:1 n new; SORT_RO l GET o:*->n"), ":0; [new]");
    assert_eq!(wire.query("HSET o:1 n last; SORT l GET o:*->n STORE o:1"), ":0; :1");
    assert_eq!(wire.query("LRANGE o:1 0 -1"), "[last]");

    let prefix = format!("\0{padding}");
    let pipeline = format!("SET {prefix}1 v; SORT l GET {prefix}* STORE {padding}; KEYS p*");
    assert_eq!(wire.query(&pipeline), format!("+OK; :1; [{padding}]"));
    assert_eq!(wire.query(&format!("LRANGE {padding} 0 -1")), "[v]");
}

#[test]
fn keys_of_patterns_need_the_read_permission() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let mut admin = authenticate(&server, ROOT_TOKEN);
    succeed(&mut admin, "RPUSH app:l 1; RPUSH app:names other:1; MSET app:1 mine other:1 secret");

    let token = run_token_command(&server, "create app --rights read,write --prefix app:");
    let mut app = authenticate(&server, &token);
    assert_eq!(app.query("SORT app:l BY app:absent:* GET app:* STORE app:d"), ":1");
    for command in [
        "SORT_RO app:l GET other:*",
        "SORT app:l BY other:* ALPHA",
        "SORT app:l GET absent:*->field",
        "SORT app:names ALPHA GET *",
        "SORT app:l GET other:* STORE app:d",
        "SORT app:l STORE other:1",
        "SORT other:l",
        "EVAL return(redis.pcall('SORT','app:l','GET','other:*')) 0",
    ] {
        assert_starts_with(&app.query(command), "-NOPERM");
    }
    assert_eq!(admin.query("LRANGE app:d 0 -1; GET other:1"), "[mine]; secret");

    let token = run_token_command(&server, "create reader --rights read");
    let mut reader = authenticate(&server, &token);
    assert_eq!(reader.query("SORT app:l GET app:*"), "[mine]");
    assert_starts_with(&reader.query("SORT app:l STORE app:d"), "-NOPERM");
}

#[test]
fn result_that_cannot_fit_into_memory_is_an_error() {
    let (server, _dir) = start(&["--memory-mb", "128"]);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, &format!("SETRANGE v:1 1000000 x; RPUSH l{}", " 1".repeat(1_000)));

    for command in ["SORT_RO l GET v:*", "SORT l GET v:* STORE d"] {
        assert_starts_with(&wire.query(command), "-ERR the reply is too large");
    }

    let reply = wire.query("SORT_RO l BY v:* ALPHA LIMIT 0 1");
    assert_starts_with(&reply, "-ERR the elements and the keys that SORT reads");

    // These weights are missing, but each of their keys needs memory.
    for start in (0..200_000).step_by(10_000) {
        succeed(&mut wire, &add("list", "long", start..start + 10_000));
    }
    for command in ["SORT_RO long BY w:* LIMIT 0 1", "SORT long BY w:* STORE d"] {
        assert_starts_with(&wire.query(command), "-ERR the elements and the keys that SORT reads");
    }
    assert_eq!(wire.query("EXISTS d; SORT l LIMIT 0 1"), ":0; [1]");
}

#[test]
fn limit_selects_the_same_elements_as_a_full_sort() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);

    // The numbers are scrambled, and many of them have the same weight.
    let numbers = Vec::from_iter((0..1_500).map(|number| number * 7_919 % 1_500));
    let each = |format: fn(&usize) -> String| String::from_iter(numbers.iter().map(format));
    let elements = each(|number| format!(" {number}"));
    let weights = each(|number| format!(" w:{number} {}", number % 13));
    succeed(&mut wire, &format!("RPUSH l{elements}{elements}; SADD s{elements}; MSET{weights}"));

    let mut sort = |options: String| {
        let words = Vec::from_iter(["SORT_RO"].into_iter().chain(options.split(' ')));
        let reply = wire.call(&Vec::from_iter(words.into_iter().map(str::as_bytes)));
        Vec::from_iter(items(reply).iter().map(ToString::to_string))
    };
    for options in ["l", "l ALPHA DESC", "s DESC", "s BY w:*", "l BY w:* ALPHA DESC"] {
        let all = sort(options.into());
        for (offset, count) in [(0, 0), (0, 1), (5, 10), (127, 1), (0, 256), (700, 50), (1_490, 20)]
        {
            let expected = Vec::from_iter(all.iter().skip(offset).take(count).cloned());
            let limited = sort(format!("{options} LIMIT {offset} {count}"));
            assert_eq!(limited, expected, "{options} LIMIT {offset} {count}");
        }
    }

    // An element that the limit does not select must still be a number.
    let replies = wire.query("RPUSH l x; SORT l LIMIT 0 1; SORT l LIMIT 0 0");
    assert_eq!(replies.matches("-ERR One or more scores").count(), 2, "{replies}");
}

#[test]
fn limit_needs_no_memory_for_the_other_elements() {
    let (server, _dir) = start(&["--memory-mb", "64"]);
    let mut wire = RespClient::connect(&server);

    for (key, batches, batch_length, digits) in [("many", 15, 10_000, 1), ("large", 20, 10, 60_000)]
    {
        let number = |number: usize| "0".repeat(digits) + &number.to_string();
        for batch in 0..batches {
            let elements = (batch * batch_length..(batch + 1) * batch_length).map(number);
            succeed(&mut wire, &format!("RPUSH {key} {}", Vec::from_iter(elements).join(" ")));
        }

        let reply = wire.query(&format!("SORT_RO {key} ALPHA"));
        assert_starts_with(&reply, "-ERR the elements and the keys that SORT reads");

        let last = batches * batch_length - 1;
        for (options, expected) in [
            ("ALPHA LIMIT 0 1", format!("[{}]", number(0))),
            ("DESC LIMIT 1 2", format!("[{} {}]", number(last - 1), number(last - 2))),
            ("LIMIT 5 3 STORE result", ":3".into()),
        ] {
            let reply = wire.query(&format!("SORT {key} {options}"));
            assert!(reply == expected, "{key} {options}: {reply:.100}");
        }
    }
}

#[test]
fn patterns_need_few_statements_on_postgres() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let server = serve_postgres(&postgres.url("postgres"));
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, &add("list", "l", 0..2_000));
    wire.fill((0..2_000).map(|number| format!("own-string:{}", element(number))));
    for number in 0..50 {
        succeed(&mut wire, &add("hash", &format!("own-hash:{}", element(number)), 0..500));
    }
    drop(server);

    postgres
        .sql("postgres", "ALTER DATABASE postgres SET log_statement = 'all'")
        .expect("a setting");
    let server = serve_postgres(&postgres.url("postgres"));
    let mut wire = RespClient::connect(&server);

    // Only statements with the keys of a pattern or with pages count, because background jobs also run.
    let statements = || {
        let log = std::fs::read(postgres.log()).expect("the log");
        let is_ours = |line: &&str| {
            line.contains("$1 = ") && (line.contains("own-") || line.contains("kv-part:t"))
        };
        String::from_utf8_lossy(&log).lines().filter(is_ours).count()
    };

    let field = element(250);
    for command in [
        "SORT l BY own-string:*".to_owned(),
        "SORT l BY own-string:* STORE d".to_owned(),
        "SORT_RO l BY nosort LIMIT 0 500 GET own-string:*".to_owned(),
        format!("SORT l BY nosort LIMIT 0 50 GET own-hash:*->{field}"),
    ] {
        let before = statements();
        succeed(&mut wire, &command);
        let count = statements() - before;
        assert!((1..=40).contains(&count), "{count} statements for {command}");
    }
}
