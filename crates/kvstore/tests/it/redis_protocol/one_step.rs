//! Tests that a command on many keys is one step for other clients, at every size.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use crate::support::{
    deployments::test_each_deployment,
    resp_client::{CommandArgs, RespClient, WireReply, script, split_command},
    running::{JSON, ServerProcess},
};

test_each_deployment!(
    large_reads_are_not_torn,
    http_reads_a_busy_hash_with_the_other_keys,
    keys_lists_a_renamed_key_once,
    random_key_exists_for_its_script,
    scripts_that_count_keys_take_turns,
    large_delete_is_one_commit,
    flush_leaves_no_key_that_keeps_being_renamed,
);

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("k{number}"))
}

fn on_keys(command: &str, count: usize) -> CommandArgs {
    split_command(&format!("{command} {}", names(count).collect::<Vec<_>>().join(" ")))
}

fn mset(count: usize, value: &str) -> CommandArgs {
    let pairs: Vec<String> = names(count).map(|name| format!("{name} {value}")).collect();
    split_command(&format!("MSET {}", pairs.join(" ")))
}

fn run(wire: &mut RespClient, command: &CommandArgs) -> WireReply {
    wire.pipeline(std::slice::from_ref(command)).expect("a reply").pop().expect("one")
}

fn elements(reply: WireReply) -> Vec<String> {
    let WireReply::List(_, elements) = reply else { unreachable!("{reply} is not an array") };
    elements.iter().map(ToString::to_string).collect()
}

/// Repeats `check` until another client has sent its commands `cycles` times.
fn while_repeating(
    server: &ServerProcess,
    commands: &[CommandArgs],
    cycles: usize,
    mut check: impl FnMut(),
) {
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut wire = RespClient::connect(server);
            for command in commands.iter().cycle().take(cycles * commands.len()) {
                let reply = run(&mut wire, command);
                assert!(!matches!(reply, WireReply::Line('-', _)), "{reply}");
            }
        });
        while !writer.is_finished() {
            check();
        }
    });
}

fn large_reads_are_not_torn(first: &ServerProcess, second: &ServerProcess) {
    let mut wire = RespClient::connect(first);
    for (count, value_bytes, cycles) in [(3_000, 1, 10), (3, 6 << 20, 3)] {
        let [a, b] = ["a", "b"].map(|letter| mset(count, &letter.repeat(value_bytes)));
        let mget = on_keys("MGET", count);
        let exists = on_keys("EXISTS", count);

        while_repeating(second, &[a, b, on_keys("DEL", count)], cycles, || {
            let values: HashSet<String> = elements(run(&mut wire, &mget)).into_iter().collect();
            assert_eq!(values.len(), 1, "MGET of {count} keys is torn");

            let found = run(&mut wire, &exists).to_string();
            assert!(found == ":0" || found == format!(":{count}"), "EXISTS finds {found}");
        });
    }
}

fn http_reads_a_busy_hash_with_the_other_keys(first: &ServerProcess, second: &ServerProcess) {
    let fields: Vec<String> = names(3_000).map(|name| format!("{name} value")).collect();
    let setup = format!("SET count 0; HSET hash count 0 {}", fields.join(" "));
    assert_eq!(RespClient::connect(first).query(&setup), "+OK; :3001");

    let source = "redis.call('INCR', KEYS[1]) redis.call('HINCRBY', KEYS[2], 'count', 1)";
    while_repeating(second, &[script(source, &["count", "hash"])], 300, || {
        let response = first.http("POST /kv-store/v1/read/", JSON, r#"{"keys":["count","hash"]}"#);
        let revisions = response.split(r#""revision":"#).skip(1);
        let numbers: Vec<_> = revisions.map(|rest| rest.split([',', '}']).next()).collect();
        assert!(numbers.len() == 2, "{response:.300}");

        let is_before_first_script = response.contains(r#""count":"0""#);
        assert!(is_before_first_script || numbers.first() == numbers.last(), "{numbers:?}");
    });
}

fn keys_lists_a_renamed_key_once(first: &ServerProcess, second: &ServerProcess) {
    let mut wire = RespClient::connect(first);
    wire.fill(names(11_000));
    assert_eq!(wire.query("SET a:moving 1"), "+OK");

    let renames = ["RENAME a:moving z:moving", "RENAME z:moving a:moving"].map(split_command);
    for listing in [
        split_command("KEYS *:moving"),
        script("return redis.call('KEYS', '*:moving')", &[]),
        script("redis.call('INCR', 'runs') return redis.call('KEYS', '*:moving')", &[]),
    ] {
        while_repeating(second, &renames, 40, || {
            assert_eq!(elements(run(&mut wire, &listing)).len(), 1);
        });
    }
}

fn random_key_exists_for_its_script(first: &ServerProcess, second: &ServerProcess) {
    let mut wire = RespClient::connect(first);
    assert_eq!(wire.query("SET a 1"), "+OK");

    let renames = ["RENAME a z", "RENAME z a"].map(split_command);
    let command = script("return redis.call('EXISTS', redis.call('RANDOMKEY'))", &[]);
    while_repeating(second, &renames, 300, || {
        assert_eq!(run(&mut wire, &command).to_string(), ":1");
    });
}

fn scripts_that_count_keys_take_turns(first: &ServerProcess, second: &ServerProcess) {
    const TAKE_SEAT: &str = "local prefix = string.sub(KEYS[1], 1, 7)
        if #redis.call('KEYS', prefix .. '*') < 1 then redis.call('SET', KEYS[1], 1) end";

    thread::scope(|scope| {
        for (client, server) in [first, second, first, second].into_iter().enumerate() {
            scope.spawn(move || {
                let mut wire = RespClient::connect(server);
                for room in 10..30 {
                    let command = script(TAKE_SEAT, &[&format!("room{room}:{client}")]);
                    assert_eq!(run(&mut wire, &command).to_string(), "nil");
                }
            });
        }
    });
    assert_eq!(RespClient::connect(first).query("DBSIZE"), ":20");
}

fn large_delete_is_one_commit(first: &ServerProcess, second: &ServerProcess) {
    const COUNT: usize = 20_001;
    let mut wire = RespClient::connect(first);
    for deletion in [on_keys("DEL", COUNT), on_keys("UNLINK", COUNT), split_command("FLUSHDB")] {
        assert_eq!(wire.query("SELECT 1"), "+OK");
        wire.fill(names(COUNT));

        let commands = [split_command("SELECT 1"), deletion];
        while_repeating(second, &commands, 1, || {
            let found = wire.query("EXISTS k0 k9999 k20000");
            assert!(found == ":0" || found == ":3", "{found} of three keys exist");
        });
        assert_eq!(wire.query("DBSIZE"), ":0");
    }
}

fn flush_leaves_no_key_that_keeps_being_renamed(first: &ServerProcess, second: &ServerProcess) {
    let mut wire = RespClient::connect(first);
    for _ in 0..5 {
        assert_eq!(wire.query("SELECT 1; SET a 1"), "+OK; +OK");
        wire.fill(names(2_000));

        let is_flushed = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut wire = RespClient::connect(second);
                wire.query("SELECT 1");
                while !is_flushed.load(Ordering::SeqCst) {
                    wire.query("RENAME a z");
                    wire.query("RENAME z a");
                }
            });
            let reply = wire.query("FLUSHDB");
            is_flushed.store(true, Ordering::SeqCst);
            assert_eq!(reply, "+OK");
        });
        assert_eq!(wire.query("DBSIZE"), ":0");
    }
}
