//! Tests commands on collections that reach the limits of values, replies and transactions.

use crate::support::{
    collections::{
        PAGED_LENGTH, add, assert_all_intact, assert_intact, create_all, element, succeed,
    },
    resp_client::{RespClient, SMALL_PAGES, WireReply, assert_starts_with, start},
    running::eventually,
};

fn fill(wire: &mut RespClient, kind: &str, length: usize) {
    for start in (0..length).step_by(2_000) {
        let commands = add(kind, kind, start..length.min(start + 2_000));
        succeed(wire, &commands);
    }
}

/// Creates a collection, and removes the first 60% of its elements with one command. Inside
/// `MULTI`, that command must fail because it exceeds a transaction's limits. On its own, it must
/// succeed.
fn remove_in_batches(wire: &mut RespClient, kind: &str, length: usize) {
    fill(wire, kind, length);
    let (removed, kept) = (length / 5 * 3, length / 5 * 2);
    let (count, removal, reply, first) = match kind {
        "list" => ("LLEN list", format!("LTRIM list -{kept} -1"), "+OK", "LINDEX list 0"),
        _ => ("ZCARD zset", format!("ZREMRANGEBYSCORE zset 0 ({removed}"), ":", "ZRANGE zset 0 0"),
    };
    assert_starts_with(&wire.query(&format!("MULTI; {removal}; EXEC")), "+OK; +QUEUED; -ERR");
    assert_eq!(wire.query(count), format!(":{length}"));
    // A slow machine can interrupt the removal. A retry then counts only the remaining elements, so
    // the count is checked only if the first attempt succeeded.
    let first_reply = wire.query(&removal);
    if first_reply.starts_with(':') {
        assert_eq!(first_reply, format!(":{removed}"));
    }
    eventually("the removal is complete", || wire.query(&removal).starts_with(reply));
    assert_eq!(wire.query(count), format!(":{kept}"));
    assert_eq!(wire.query(first).trim_matches(['[', ']']), element(removed));
}

/// With small pages and little memory, fewer elements are needed to exceed a transaction's limits.
#[test]
fn range_removals_beyond_the_transaction_limit_continue_in_batches() {
    let (server, _dir) = start(&[&SMALL_PAGES[..], &["--memory-mb", "64"]].concat());
    let mut wire = RespClient::connect(&server);
    remove_in_batches(&mut wire, "zset", 50_000);
    assert_eq!(
        wire.query(&format!("ZMSCORE zset {} {}", element(7), element(43_999))),
        "[nil 43999]"
    );
    remove_in_batches(&mut wire, "list", 80_000);
}

#[test]
fn trim_that_keeps_few_elements_leaves_the_others_to_the_collector() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for (kind, trim) in [
        ("list", "LTRIM list 0 299"),
        ("zset", "ZREMRANGEBYSCORE zset 300 inf"),
        ("stream", "XADD stream MAXLEN 300 1-* f v"),
    ] {
        fill(&mut wire, kind, 22_000);
        let tree = || {
            server
                .http_get(&format!("/kv-store/v1/kv/{kind}/"))
                .split_once("tree")
                .map(|(_, id)| format!("{id:.35}"))
        };
        let before = tree();
        succeed(&mut wire, &format!("MULTI; EXPIRE {kind} 9000; {trim}; EXEC"));
        assert_ne!(tree(), before, "{kind}");
        assert_eq!(wire.query(&format!("PERSIST {kind}")), ":1");
    }
    assert_intact(&mut wire, "list", "list", 300);
    assert_intact(&mut wire, "zset", "zset", 300);
    assert_eq!(wire.query("XLEN stream; XADD stream 1-* f v"), ":300; 1-22001");
}

#[test]
fn commands_take_ten_thousand_pairs_and_return_a_million_ids() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for kind in ["zset", "hash"] {
        assert_eq!(wire.query(&add(kind, kind, 0..10_000)), ":10000");
    }
    succeed(&mut wire, &format!("RPUSH ids{}", format!(" {:036}", 1).repeat(10_000)));
    let replies = wire.query(&format!("MULTI; {}EXEC", "LRANGE ids 0 -1; ".repeat(100)));
    assert_eq!(replies.matches('1').count(), 1_000_000);
}

#[test]
fn popped_members_do_not_keep_their_pages_in_memory() {
    let (server, _dir) = start(&["--memory-mb", "128"]);
    let mut wire = RespClient::connect(&server);
    fill(&mut wire, "set", 60_000);
    let before = server.peak_memory_kib();
    assert_eq!(wire.query("SPOP set 40000").matches("element").count(), 40_000);
    let growth = server.peak_memory_kib().saturating_sub(before);
    assert!(growth < 64 << 10, "{growth} KiB");
}

#[test]
#[ignore = "takes a minute; run it with `make test-redis`"]
fn concurrent_batched_trims_keep_the_last_elements() {
    let (server, _dir) = start(&SMALL_PAGES);
    let mut wire = RespClient::connect(&server);
    for (kind, length, trim, count) in [
        ("zset", 210_000, "ZREMRANGEBYRANK zset 0 -110001", "ZCARD zset"),
        ("list", 290_000, "LTRIM list -110000 -1", "LLEN list"),
    ] {
        fill(&mut wire, kind, length);
        std::thread::scope(|scope| {
            for mut client in [(); 2].map(|()| RespClient::connect(&server)) {
                scope.spawn(move || succeed(&mut client, trim));
            }
        });
        assert_eq!(wire.query(count), ":110000", "{trim}");
    }
}

#[test]
#[ignore = "takes a minute; run it with `make test-redis`"]
fn one_command_removes_half_a_million_members() {
    let (server, _dir) = start(&[]);
    remove_in_batches(&mut RespClient::connect(&server), "zset", 850_000);
}

/// BullMQ's `drain` deletes six keys for each job, of which only one usually exists.
#[test]
fn script_drains_fifty_thousand_jobs() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    wire.fill((1..=50_000).map(|number| format!("job:{number}")));
    let clean = "local deleted = 0 for id = 1, 50000 do local k = 'job:' .. id \
        deleted = deleted + redis.call('DEL', k, k..'a', k..'b', k..'c', k..'d', k..'e') end \
        return deleted";
    assert_eq!(wire.call(&[b"EVAL", clean.as_bytes(), b"0"]).to_string(), ":50000");
    assert_eq!(wire.query("DBSIZE"), ":0");
}

#[test]
fn member_of_16_mib_is_stored_and_a_larger_one_is_rejected() {
    let (server, _dir) = start(&["--memory-mb", "2048"]);
    let mut wire = RespClient::connect(&server);
    let (member, too_large) = (vec![0xff; 16 << 20], vec![b'x'; (16 << 20) + 1]);
    for (kind, write, read) in [
        ("list", "RPUSH list", "RPOP list"),
        ("zset", "ZADD zset 99", "ZRANGE zset -1 -1"),
        ("set", "SADD set", "SMEMBERS set"),
    ] {
        succeed(&mut wire, &add(kind, kind, 0..3));
        let words: Vec<_> = write.split(' ').map(str::as_bytes).collect();
        let mut add_member =
            |member: &[u8]| wire.call(&[&words[..], &[member]].concat()).to_string();
        assert_starts_with(&add_member(&too_large), "-ERR ");
        assert_starts_with(&add_member(&member), ":");
        let read_words: Vec<_> = read.split(' ').map(str::as_bytes).collect();
        let last = match wire.call(&read_words) {
            WireReply::List(_, mut members) => members.pop().expect("a member"),
            reply => reply,
        };
        assert!(last == WireReply::Bulk(member.clone()), "{read} returned another member");
    }
    assert_eq!(wire.call(&[b"ZREM", b"zset", &member]).to_string(), ":1");
    assert_eq!(wire.call(&[b"SREM", b"set", &member]).to_string(), ":1");
    for kind in ["list", "zset", "set"] {
        assert_intact(&mut wire, kind, kind, 3);
    }
}

/// Redis would allocate memory for these replies until it is killed.
#[test]
fn huge_counts_are_rejected_or_limited_by_the_length() {
    let (server, _dir) = start(&SMALL_PAGES);
    let mut wire = RespClient::connect(&server);
    create_all(&mut wire, "");
    for command in [
        "SRANDMEMBER set -9223372036854775807",
        "SRANDMEMBER set -4000000000",
        "BITFIELD bits SET u8 4000000000 1",
    ] {
        assert_starts_with(&wire.query(command), "-ERR ");
    }
    for command in ["SSCAN set 0", "ZSCAN zset 0", "HSCAN hash 0", "XRANGE stream - +"] {
        let reply = wire.query(&format!("{command} COUNT 9223372036854775807"));
        assert!(reply.contains(&element(PAGED_LENGTH - 1)), "{command}: {reply}");
    }
    for command in ["SSCAN set", "ZSCAN zset", "HSCAN hash"] {
        let reply = wire.query(&format!("{command} 18446744073709551615"));
        assert!(reply.contains(&element(PAGED_LENGTH - 1)), "{command}: {reply}");
    }
    assert_eq!(
        wire.query("LREM list -9223372036854775808 absent; LINDEX list -9223372036854775808"),
        ":0; nil"
    );
    assert_all_intact(&mut wire, "");
}
