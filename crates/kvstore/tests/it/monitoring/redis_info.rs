//! Tests the statistics that monitoring tools read.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    time::Duration,
};

use rustix::process::Signal;

use crate::support::{
    resp_client::{RespClient, encode, port, split_command, start},
    running::{eventually, expect_exit, run},
};

fn field(info: &str, name: &str) -> u64 {
    let value =
        info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok());
    value.ok_or_else(|| format!("no {name} in {info}")).expect("the field")
}

#[test]
fn a_plain_info_counts_commands_and_estimates_keys() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    wire.query("SET a 1; SET b 2 EX 9000; GET a; HGET a f; PUBLISH news x");
    wire.query("SELECT 3; SET c 3; SELECT 0");
    let info = wire.query("INFO");
    let names = [
        "total_commands_processed",
        "total_connections_received",
        "total_error_replies",
        "blocked_clients",
    ];
    assert_eq!(names.map(|name| field(&info, name)), [8, 1, 1, 0]);
    // Without this field, Redisson assumes Windows and cannot decode its own events.
    assert!(info.contains("\r\nos:Linux\r\n"), "{info}");
    let keyspace = "# Keyspace\r\ndb0:keys=2,expires=1,avg_ttl=0,subexpiry=0\r\n\
        db3:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\n";
    eventually("the keys are counted", || wire.query("INFO").ends_with(keyspace));
    wire.fill((0..25_000).map(|number| format!("many:{number}")));
    eventually("the estimate is updated", || wire.query("INFO").contains("db0:keys=25002,"));
}

#[test]
fn info_counts_the_hits_and_misses_of_get_and_mget() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    wire.query("SET a 1; SETRANGE large 99999 x; RPUSH list 1");
    wire.query("GET a; GET none; GET large; GET list; GET a; MGET a none other");
    let info = wire.query("INFO stats");
    assert_eq!(["keyspace_hits", "keyspace_misses"].map(|name| field(&info, name)), [4, 3]);
}

#[test]
fn redis_cli_shows_statistics_and_the_largest_keys() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    assert_eq!(
        wire.query(
            "SET small 1; SETRANGE large 99999 x; HSET hash f v; MEMORY USAGE small; MEMORY USAGE \
             none"
        ),
        "+OK; :100000; :1; :54; nil"
    );
    let cli = |arguments: &[&str]| {
        // Without a terminal, redis-cli would buffer its lines.
        let mut command = Command::new("stdbuf");
        command
            .args(["-oL", "redis-cli", "-h", "127.0.0.1", "-p", &port(&server).to_string()])
            .args(arguments);
        command
    };
    let summary = expect_exit(&run(cli(&["--memkeys"]), b""), 0);
    assert!(
        summary.lines().any(|line| line.starts_with("Biggest string found")
            && line.contains("large")
            && line.contains("100053 bytes")),
        "{summary}"
    );

    eventually("the keys are counted", || wire.query("INFO").contains("db0:keys=3,"));
    let mut stat = cli(&["--stat"]).stdout(Stdio::piped()).spawn().expect("redis-cli should start");
    let line = BufReader::new(stat.stdout.take().expect("a pipe")).lines().nth(2);
    stat.kill().and(stat.wait()).expect("redis-cli should exit");
    let line = line.expect("a line of statistics").expect("text");
    assert!(line.starts_with("3 ") && !line.contains('-'), "{line}");
}

#[test]
fn info_all_reuses_the_count_of_many_keys() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    wire.fill((0..20_000).map(|number| format!("many:{number}")));
    eventually("an earlier count is reused", || {
        let replies = wire.query("DEL new; INFO ALL; SET new 1; INFO ALL");
        replies.matches("db0:keys=20000,").count() == 2
    });
    assert!(wire.query("INFO keyspace").contains("db0:keys=20001,"));
}

#[test]
fn role_and_info_have_what_client_libraries_read() {
    let [(server, _dir), (other, _other_dir)] = [(); 2].map(|()| start(&[]));
    let field = |server, name: &str| {
        let info = RespClient::connect(server).query("INFO");
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
            .expect(name)
            .to_owned()
    };
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("ROLE"), "[master :0 []]");
    wire.query(&format!("SET k {}; GET k; GET k; PEXPIRE k 50", "v".repeat(100_000)));
    let traffic = ["total_net_input_bytes", "total_net_output_bytes"];
    assert_eq!(traffic.map(|name| field(&server, name).parse::<u64>().unwrap() / 100_000), [1, 2]);
    crate::support::running::eventually("the key expires", || {
        field(&server, "expired_keys") == "1"
    });
    assert_eq!(field(&server, "run_id").len(), 40);
    assert_ne!(field(&server, "run_id"), field(&other, "run_id"));
}

#[test]
fn info_reports_that_writes_are_rejected() {
    let (server, _dir) = start(&["--free-space-floor-mb", "1000000000"]);
    let mut wire = RespClient::connect(&server);
    assert!(wire.query("SET k v").starts_with("-OOM"));
    let info = wire.query("INFO persistence");
    assert!(info.contains("\r\naof_last_write_status:err\r\n"), "{info}");

    let (server, _dir) = start(&[]);
    let info = RespClient::connect(&server).query("INFO persistence");
    assert_eq!(info.matches("_status:ok\r\n").count(), 3, "{info}");
    assert!(field(&info, "aof_current_size") > 0, "{info}");
}

#[test]
fn info_measures_rates_and_cached_scripts() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    wire.query("SCRIPT LOAD return(1); EVAL return(2) 0");
    assert_eq!(field(&wire.query("INFO memory"), "number_of_cached_scripts"), 2);

    eventually("the commands show in the rate", || {
        wire.query(&["PING"; 100].join("; "));
        field(&wire.query("INFO stats"), "instantaneous_ops_per_sec") > 0
    });
}

/// Stores more keys than can be counted while `INFO` waits.
fn fill_for_a_slow_count(wire: &mut RespClient) {
    wire.fill((0..400_000).map(|number| format!("{number:0500}")));
}

#[test]
fn slow_count_is_never_reported_before_it_is_complete() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    fill_for_a_slow_count(&mut wire);

    let mut info = String::new();
    eventually("the keys are counted", || {
        info = wire.query("INFO");
        !info.ends_with("# Keyspace\r\n# The keys have not been counted yet\r\n")
    });
    assert!(info.contains("db0:keys=400000,"), "{info}");

    // The count would be reused for minutes.
    assert_eq!(wire.query("FLUSHALL"), "+OK");
    eventually("the keys are counted again", || wire.query("INFO").ends_with("# Keyspace\r\n"));
}

/// Suspending the server makes a count take longer than the limit of 60 seconds.
#[test]
#[expect(clippy::disallowed_methods, reason = "the server must see that this much time has passed")]
fn slow_count_continues_beyond_the_time_limit_of_a_command() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    fill_for_a_slow_count(&mut wire);

    wire.query("INFO");
    // The server runs at most four listings at once.
    let mut counters = [(); 3].map(|()| {
        let mut counter = RespClient::connect(&server);
        counter.send(&encode(&[split_command("DBSIZE")])).expect("sent");
        counter
    });

    // A single read fails after 30 seconds, so the counts must finish a page between the pauses.
    // `RANDOMKEY` takes as long as one page.
    for _ in 0..3 {
        wire.query("RANDOMKEY");
        server.signal(Signal::STOP);
        std::thread::sleep(Duration::from_millis(20_100));
        server.signal(Signal::CONT);
    }

    let replies = counters.each_mut().map(RespClient::next);
    let names_remedy =
        |reply: &String| reply.starts_with("-ERR") && reply.contains("INFO keyspace");
    assert!(replies.iter().any(names_remedy), "{replies:?}");
    eventually("the background count is complete", || {
        let reply = wire.query("INFO keyspace");
        assert!(reply.starts_with("-TRYAGAIN") || reply.contains("keys=400000,"), "{reply}");
        reply.contains("keys=400000,")
    });
}
