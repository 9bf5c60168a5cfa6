//! Tests that a read of several keys stays atomic if a small memory budget cannot hold its values
//! in one response of the store.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use crate::support::{
    backend::{Backend, test_each_backend},
    collections::succeed,
    resp_client::{LISTEN, RespClient, WireReply, split_command},
    running::ServerProcess,
};

const MIB: usize = 1 << 20;
const READS: usize = 40;

test_each_backend!(read_within_the_limit_is_atomic_with_every_budget, larger_read_still_succeeds);

/// Stores values of 1 MiB, and returns their keys.
fn fill(server: &ServerProcess, count: usize) -> String {
    let mut wire = RespClient::connect(server);
    let keys = Vec::from_iter((0..count).map(|number| format!("large{number}")));
    for key in &keys {
        assert_eq!(wire.call(&[b"SET", key.as_bytes(), &vec![b'v'; MIB]]).to_string(), "+OK");
    }
    keys.join(" ")
}

/// Returns the replies to `read`, while another client repeats `write` with increasing numbers.
fn read_during<T>(
    server: &ServerProcess,
    write: fn(u64) -> String,
    read: &str,
    summarize: impl Fn(WireReply) -> T,
) -> Vec<T> {
    let mut writer = RespClient::connect(server);
    succeed(&mut writer, &format!("DEL first last; {}", write(0)));

    let is_done = AtomicBool::new(false);
    let replies = thread::scope(|scope| {
        scope.spawn(|| {
            for number in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                succeed(&mut writer, &write(number));
            }
        });

        let mut reader = RespClient::connect(server);
        let reply = |_| Ok(summarize(reader.pipeline(&[split_command(read)])?.remove(0)));
        let replies: std::io::Result<_> = (0..READS).map(reply).collect();
        is_done.store(true, Ordering::Relaxed);
        replies
    });
    replies.expect("replies")
}

/// Returns the first and the last value of a reply, or an error twice.
fn ends(reply: WireReply) -> [String; 2] {
    match &reply {
        WireReply::List(_, values) => [values.first(), values.last()],
        other => [Some(other), None],
    }
    .map(|value| value.map(ToString::to_string).unwrap_or_default())
}

fn set_both(number: u64) -> String {
    format!("MSET first {number} last {number}")
}

/// Exactly one of the two keys exists at any time.
fn move_value(number: u64) -> String {
    let (from, to) = if number.is_multiple_of(2) { ("last", "first") } else { ("first", "last") };
    format!("MULTI; DEL {from}; SET {to} 1; EXEC")
}

fn read_within_the_limit_is_atomic_with_every_budget(backend: Backend) {
    for (memory_mb, count) in [("64", 3), ("128", 6), ("256", 15)] {
        let (server, _storage) =
            backend.start(&[&LISTEN[..], &["--memory-mb", memory_mb]].concat());
        let keys = format!("first {} last", fill(&server, count));

        for [first, last] in read_during(&server, set_both, &format!("MGET {keys}"), ends) {
            assert_eq!(first, last, "with {memory_mb} MiB");
        }
        for mut values in read_during(&server, move_value, &format!("MGET {keys}"), ends) {
            values.sort();
            assert_eq!(values, ["1", "nil"], "with {memory_mb} MiB");
        }

        let exists = format!("EXISTS {keys}");
        let counts = read_during(&server, move_value, &exists, |reply| reply.to_string());
        assert_eq!(counts, vec![format!(":{}", count + 1); READS], "with {memory_mb} MiB");
    }
}

fn larger_read_still_succeeds(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let read = format!("MGET first {} last", fill(&server, 17));

    for values in read_during(&server, set_both, &read, ends) {
        assert!(values.iter().all(|value| value.parse::<u64>().is_ok()), "{values:?}");
    }
}
