//! Tests the checker with short histories.

use super::episode::{CallOutcome, ModelCall, ModelOperation, Route};
use super::verdict::check;

/// Parses lines of the form `COMMAND -> OUTCOME`, where semicolons make a `MULTI` block. A line
/// begins after the previous one has ended, unless it starts with `&` for a concurrent client or
/// with `|` for the same pipeline.
fn history(lines: &[&str]) -> Vec<ModelOperation> {
    let (mut client, mut invoked) = (0, 0);
    let parse = |(line, index): (&&str, u64)| {
        client += usize::from(!line.starts_with('|'));
        invoked += if line.starts_with(['&', '|']) { 0 } else { 100 };
        let (call, outcome) = line.trim_start_matches(['&', '|', ' ']).split_once(" -> ").unwrap();
        let call = if call.contains(';') {
            ModelCall::Multi(call.split("; ").map(str::to_owned).collect())
        } else {
            ModelCall::Command(call.to_owned())
        };
        let outcome = match outcome {
            "unknown" => CallOutcome::Unknown,
            "not applied" => CallOutcome::NotApplied,
            reply => CallOutcome::Reply(reply.replace('\'', "\"").parse().unwrap()),
        };
        let returned = invoked + 1 + index;
        ModelOperation { client, node: 0, route: Route::Redis, call, outcome, invoked, returned }
    };
    lines.iter().zip(0..).map(parse).collect()
}

#[track_caller]
fn assert_accepted(lines: &[&str]) {
    assert_eq!(check(&history(lines), 1_000), Ok(()));
}

/// Asserts that the history is valid only without its last line.
#[track_caller]
fn assert_last_rejected(lines: &[&str]) {
    assert_accepted(&lines[..lines.len() - 1]);
    let report = check(&history(lines), 1_000).unwrap_err();
    assert!(report.starts_with("no order"), "{report}");
}

#[test]
fn lost_element_is_rejected() {
    assert_last_rejected(&["LPUSH @a v -> 1", "& RPOP @a -> null", "LRANGE @a 0 -1 -> []"]);
    assert_last_rejected(&["SADD @a x -> 1", "SMOVE @a @b x -> 1", "SCARD @b -> 0"]);
}

#[test]
fn doubled_element_is_rejected() {
    assert_last_rejected(&["RPOP @a -> 'v'", "& LPUSH @a v -> 1", "RPOP @a -> 'v'"]);
    assert_last_rejected(&["ZADD @a 1 x -> 1", "ZPOPMIN @a -> ['x','1']", "& ZREM @a x -> 1"]);
}

#[test]
fn timeout_is_rejected_if_the_list_was_never_empty() {
    assert_last_rejected(&["LPUSH @b v -> 1", "BLPOP @a @b 1 -> null"]);
}

#[test]
fn group_delivers_an_entry_once() {
    let read = "XREADGROUP STREAMS @a > -> [['@a',[['1-0',['field','v']]]]]";
    assert_last_rejected(&["XGROUP CREATE @a -> 'OK'", "XADD @a 1-0 field v -> '1-0'", read, read]);
}

#[test]
fn unknown_write_takes_effect_late_or_never_but_not_twice() {
    let push = "LPUSH @a v -> unknown";
    assert_accepted(&[push, "RPOP @a -> null"]);
    assert_last_rejected(&[push, "| RPOP @a -> null", "RPOP @a -> 'v'", "RPOP @a -> 'v'"]);
}

#[test]
fn write_that_was_not_applied_has_no_effect() {
    assert_last_rejected(&["SET @a v -> not applied", "GET @a -> 'v'"]);
}

#[test]
fn pipeline_keeps_its_order_but_is_not_atomic() {
    let set = "SET @a v -> 'OK'";
    assert_accepted(&[set, "& GET @a -> null"]);
    assert_last_rejected(&[set, "| GET @a -> null"]);
    assert_last_rejected(&[set, "| DEL @a -> not applied", "| GET @a -> null"]);
    assert_accepted(&[set, "| GET @a -> null", "& DEL @a -> 1"]);
}

#[test]
fn block_is_atomic() {
    assert_last_rejected(&["SET @a v; DEL @a -> ['OK',1]", "& GET @a -> 'v'"]);
}

#[test]
fn write_without_an_effect_in_one_order_is_also_tried_later() {
    assert_accepted(&[
        "HSET @a x v -> 1",
        "HSET @a x v -> 0",
        "& HSET @a x w -> 0",
        "HMGET @a x -> ['v']",
    ]);
}

#[test]
fn key_expires_only_with_a_ttl_and_does_not_return() {
    let (set, expire) = ("SET @a v -> 'OK'", "PEXPIRE @a 10 -> 1");
    assert_last_rejected(&[set, expire, "GET @a -> null", "GET @a -> 'v'"]);
    assert_last_rejected(&[set, expire, "PERSIST @a -> 1", "GET @a -> null"]);
}

#[test]
fn limiter_with_a_shared_time_is_rejected() {
    assert_last_rejected(&["LIMIT @a -> 2", "& LIMIT @a -> 1", "& LIMIT @a -> 2"]);
}

#[test]
fn search_that_gives_up_is_a_failure() {
    let report = check(&history(&["LPUSH @a v -> 1", "RPOP @a -> 'v'"]), 1).unwrap_err();
    assert!(report.contains("undecided"), "{report}");
}

#[test]
fn increment_is_applied_exactly_once() {
    assert_last_rejected(&["INCR @a -> 1", "& INCR @a -> 1"]);
    assert_last_rejected(&["INCR @a -> unknown", "INCR @a -> 2", "GET @a -> '3'"]);
}
