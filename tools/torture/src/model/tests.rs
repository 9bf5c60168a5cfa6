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
            "not applied" => CallOutcome::NotApplied(String::new()),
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

const SET_WITH_TTL: &str = "HSETEX @a PXAT 40000000000001 FIELDS 1 n 5 -> 1";
const SET_WITH_SHORT_TTL: &str = "HSETEX @a PX 10 FIELDS 1 n 5 -> 1";

#[test]
fn each_write_leaves_exactly_one_valid_deadline() {
    let deadlines = ["-2", "-1", "40000000000001", "40000000000002", "'soon'"];
    for (write, key, expected) in [
        ("HSET @a n 6 -> 0", "@a", "-1"),
        ("HINCRBY @a n 1 -> 6", "@a", "40000000000001"),
        ("HSETEX @a KEEPTTL FIELDS 1 n 6 -> 1", "@a", "40000000000001"),
        ("HSETEX @a PXAT 1 FIELDS 1 n 6 -> 1", "@a", "-2"),
        ("HPERSIST @a FIELDS 1 n -> [1]", "@a", "-1"),
        ("HGETEX @a PERSIST FIELDS 1 n -> ['5']", "@a", "-1"),
        ("HGETDEL @a FIELDS 1 n -> ['5']", "@a", "-2"),
        ("HPEXPIREAT @a 40000000000002 GT FIELDS 2 x n -> [-2,1]", "@a", "40000000000002"),
        ("HPEXPIREAT @a 40000000000002 LT FIELDS 1 n -> [0]", "@a", "40000000000001"),
        ("HPEXPIREAT @a 1 FIELDS 1 n -> [2]", "@a", "-2"),
        ("COPY @a @b -> 1", "@b", "40000000000001"),
        ("RENAME @a @b -> 'OK'", "@b", "40000000000001"),
        ("RENAME @a @b -> 'OK'", "@a", "-2"),
    ] {
        for deadline in deadlines {
            let read = format!("HPEXPIRETIME {key} FIELDS 1 n -> [{deadline}]");
            if deadline == expected {
                assert_accepted(&[SET_WITH_TTL, write, &read]);
            } else {
                assert_last_rejected(&[SET_WITH_TTL, write, &read]);
            }
        }
    }
}

#[test]
fn field_expires_only_with_a_short_ttl_and_does_not_return() {
    let missing = "HMGET @a n -> [null]";
    assert_last_rejected(&[SET_WITH_TTL, missing]);
    assert_last_rejected(&[SET_WITH_SHORT_TTL, "HPERSIST @a FIELDS 1 n -> [1]", missing]);

    for returned in [
        "HMGET @a n -> ['5']",
        "HLEN @a -> 1",
        "HINCRBY @a n 1 -> 6",
        "HPERSIST @a FIELDS 1 n -> [1]",
    ] {
        assert_accepted(&[SET_WITH_SHORT_TTL, returned]);
        assert_last_rejected(&[SET_WITH_SHORT_TTL, missing, returned]);
    }
}

#[test]
fn hash_outlives_its_last_field_only_until_it_is_reclaimed() {
    let exists = "EXISTS @a -> 1";
    assert_last_rejected(&[SET_WITH_SHORT_TTL, "HLEN @a -> 0", exists, "EXISTS @a -> 0", exists]);
    assert_last_rejected(&[SET_WITH_TTL, "HPEXPIREAT @a 1 FIELDS 1 n -> [2]", exists]);
}
