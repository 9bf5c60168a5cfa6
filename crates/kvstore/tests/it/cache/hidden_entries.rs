//! Compares the limit of a cache with its real rows on PostgreSQL, for each kind of hidden entry.

use super::{KIB, MIB};
use crate::support::{
    backend::TestDatabase,
    collections::succeed,
    resp_client::{LISTEN, RespClient},
    running::eventually,
};

/// Sends the commands for each number to a cache of 1 MiB, and waits until its rows fit.
fn assert_rows_fit(count: usize, commands: impl Fn(usize) -> String) {
    let database = TestDatabase::create();
    let cache = ["--cache-prefix", "db1:", "--cache-max-mb", "1", "--collect-every-ms", "3600000"];
    let server = database.start_node(&[&LISTEN[..], &cache].concat());
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "SELECT 1");

    for numbers in Vec::from_iter(0..count).chunks(50) {
        let pipeline: Vec<String> = numbers.iter().map(|number| commands(*number)).collect();
        succeed(&mut wire, &pipeline.join("; "));
    }

    eventually("the rows fit", || {
        let bytes = database.sql(
            "SELECT coalesce(sum(octet_length(key) + value_len + 64), 0) FROM kv \
             WHERE value IS NOT NULL \
             AND (expires_at IS NULL OR expires_at > extract(epoch FROM now()) * 1000000)",
        );
        bytes.trim().parse::<usize>().expect("a size") <= MIB * 5 / 4
    });
}

fn long_name(number: usize) -> String {
    format!("{number}-{}", "n".repeat(4 * KIB))
}

#[test]
fn long_names_count_and_leave_with_evicted_keys() {
    assert_rows_fit(1_000, |number| format!("SET {} 1", long_name(number)));
}

#[test]
fn long_names_leave_with_expired_keys() {
    assert_rows_fit(1_000, |number| format!("SET {} 1 PX 1", long_name(number)));
}

#[test]
fn long_names_leave_with_deleted_keys() {
    assert_rows_fit(1_000, |number| match number.checked_sub(100) {
        Some(earlier) => format!("SET {} 1; DEL {}", long_name(number), long_name(earlier)),
        None => format!("SET {} 1", long_name(number)),
    });
}

#[test]
fn reminders_of_field_ttls_count_and_leave_with_their_hashes() {
    let name = "n".repeat(200);
    assert_rows_fit(6_000, |number| format!("HSETEX {number}-{name} EX 86400 FIELDS 1 f v"));
}

#[test]
fn consumer_groups_count_with_their_streams() {
    assert_rows_fit(80, |number| {
        let stream = format!("s{number}");
        let script = "for/i=1,50/do/redis.call('XADD',KEYS[1],i,'f',1)/end/for/i=1,8/do/\
             redis.call('XGROUP','CREATE',KEYS[1],i,0)/redis.call('XREADGROUP','GROUP',i,'c','STREAMS',KEYS[1],'>')/end";
        format!("EVAL {} 1 {stream}", script.replace('/', "\n"))
    });
}

#[test]
fn names_of_consumers_count_with_their_streams() {
    let name = "n".repeat(1_000);
    assert_rows_fit(200, |number| {
        let consumers =
            (0..20).map(|consumer| format!("; XGROUP CREATECONSUMER s{number} g {consumer}{name}"));
        format!("XGROUP CREATE s{number} g 0 MKSTREAM{}", consumers.collect::<String>())
    });
}
