//! Helpers that create and verify collections, observe blocked clients, and list the internal
//! entries (parts) in which paged collections are stored.

use std::{
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use crate::support::{
    backend::TestDatabase,
    resp_client::{LISTEN, RespClient, SMALL_PAGES, WireReply, encode, split_command},
    running::{JSON, ServerProcess, eventually},
};

/// The types of collections, as `TYPE` reports them.
pub(crate) const KINDS: [&str; 5] = ["list", "set", "zset", "stream", "hash"];
/// With small pages, a collection of this length is paged, whatever its type.
pub(crate) const PAGED_LENGTH: usize = 30;
pub(crate) const PART_PREFIX: &str = "\u{10ffff}\u{10ffff}kv-part:";
pub(crate) const DELETED_PARTS: &str = "kvstore_collector_deleted_parts_total";

/// Returns the flags of a server with small pages and a garbage collector that runs often.
pub(crate) fn flags(collect_every_ms: &str) -> Vec<&str> {
    [&LISTEN[..], &SMALL_PAGES, &["--collect-every-ms", collect_every_ms]].concat()
}

pub(crate) fn element(number: usize) -> String {
    format!("element-{number:016}")
}

/// Returns the commands that add the numbered elements to a collection.
pub(crate) fn add(kind: &str, key: &str, numbers: Range<usize>) -> String {
    let each = |format: &dyn Fn(usize, String) -> String, separator| {
        let parts = numbers.clone().map(|number| format(number, element(number)));
        parts.collect::<Vec<_>>().join(separator)
    };
    match kind {
        "list" => format!("RPUSH {key} {}", each(&|_, text| text, " ")),
        "set" => format!("SADD {key} {}", each(&|_, text| text, " ")),
        "zset" => format!("ZADD {key} {}", each(&|score, text| format!("{score} {text}"), " ")),
        "hash" => format!("HSET {key} {}", each(&|_, text| format!("{text} {text}"), " ")),
        _ => each(&|number, text| format!("XADD {key} 1-{number} field {text}"), "; "),
    }
}

/// Sends commands that must all succeed, and returns their replies.
#[track_caller]
pub(crate) fn succeed(wire: &mut RespClient, commands: &str) -> String {
    let replies = wire.query(commands);
    assert!(!replies.starts_with('-') && !replies.contains("; -"), "{replies}");
    replies
}

/// Creates one paged collection of each type, whose key is `prefix` followed by the type.
#[track_caller]
pub(crate) fn create_all(wire: &mut RespClient, prefix: &str) {
    for kind in KINDS {
        succeed(wire, &add(kind, &format!("{prefix}{kind}"), 0..PAGED_LENGTH));
    }
}

/// Asserts that a collection has exactly the first `length` elements, and that its member index
/// agrees.
#[track_caller]
pub(crate) fn assert_intact(wire: &mut RespClient, kind: &str, key: &str, length: usize) {
    let each = |format: &dyn Fn(usize, String) -> String| {
        (0..length).map(|number| format(number, element(number))).collect::<Vec<_>>().join(" ")
    };
    let (elements, absent) = (each(&|_, text| text), element(length));
    let (commands, expected) = match kind {
        "list" => (format!("LLEN {key}; LRANGE {key} 0 -1"), format!("[{elements}]")),
        "set" => (
            format!("SCARD {key}; SMEMBERS {key}; SMISMEMBER {key} {elements} {absent}"),
            format!("[{elements}]; [{} :0]", each(&|_, _| ":1".into())),
        ),
        "zset" => (
            format!("ZCARD {key}; ZRANGE {key} 0 -1; ZMSCORE {key} {elements} {absent}"),
            format!("[{elements}]; [{} nil]", each(&|score, _| score.to_string())),
        ),
        "hash" => (
            format!("HLEN {key}; HKEYS {key}; HMGET {key} {elements} {absent}"),
            format!("[{elements}]; [{elements} nil]"),
        ),
        _ => (
            format!("XLEN {key}; XRANGE {key} - +"),
            format!("[{}]", each(&|number, text| format!("[1-{number} [field {text}]]"))),
        ),
    };
    assert_eq!(wire.query(&commands), format!(":{length}; {expected}"), "{key}");
}

/// Asserts that the collections of [`create_all`] are unchanged.
#[track_caller]
pub(crate) fn assert_all_intact(wire: &mut RespClient, prefix: &str) {
    for kind in KINDS {
        assert_intact(wire, kind, &format!("{prefix}{kind}"), PAGED_LENGTH);
    }
}

/// Returns the elements of an array reply.
#[track_caller]
pub(crate) fn items(reply: WireReply) -> Vec<WireReply> {
    let items = if let WireReply::List(_, items) = reply { Ok(items) } else { Err(reply) };
    items.expect("an array")
}

#[track_caller]
pub(crate) fn wait_for_blocked(observer: &mut RespClient, count: usize) {
    let line = format!("blocked_clients:{count}\r");
    eventually(&line, || observer.query("INFO clients").contains(&line));
}

/// Sends commands without reading their replies, and waits until the client is blocked.
#[track_caller]
pub(crate) fn block(mut wire: RespClient, observer: &mut RespClient, commands: &str) -> RespClient {
    let info = observer.query("INFO clients");
    let before = info.lines().find_map(|line| line.strip_prefix("blocked_clients:")?.parse().ok());
    let before: usize = before.expect("the number of blocked clients");
    wire.send(&encode(&commands.split("; ").map(split_command).collect::<Vec<_>>())).expect("sent");
    wait_for_blocked(observer, before + 1);
    wire
}

/// Returns the value of a metric, or 0 if the server has not recorded it yet.
pub(crate) fn metric(server: &ServerProcess, name: &str) -> u64 {
    server.metric(name).unwrap_or(0.0) as u64
}

/// Sends an HTTP request that must succeed.
#[track_caller]
pub(crate) fn http(server: &ServerProcess, method: &str, path: &str, body: &str) {
    let response = server.http(&format!("{method} /kv-store/v1/{path}"), JSON, body);
    assert!(response.starts_with("HTTP/1.1 20"), "{response}");
}

/// Returns the name and revision of every stored part, one per line. The markers of database 0 belong
/// to no key and are never removed, so they are left out.
pub(crate) fn stored_parts(database: &TestDatabase) -> String {
    database.sql(&format!(
        "SELECT substr(key, 11), revision FROM kv \
         WHERE value IS NOT NULL AND starts_with(key, '{PART_PREFIX}') \
         AND NOT starts_with(key, '{PART_PREFIX}m') ORDER BY key"
    ))
}

/// Runs `main` while each worker is called repeatedly, and at least once, on its own thread.
pub(crate) fn with_workers(
    workers: impl IntoIterator<Item = impl FnMut() + Send>,
    main: impl FnOnce(),
) {
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        for mut worker in workers {
            scope.spawn(move || {
                worker();
                while !is_done.load(Ordering::Relaxed) {
                    worker();
                }
            });
        }
        let result = catch_unwind(AssertUnwindSafe(main));
        is_done.store(true, Ordering::Relaxed);
        if let Err(failure) = result {
            resume_unwind(failure);
        }
    });
}

/// Scans the collection `key` and passes each page to `visit`, as pairs of a member and its score
/// or value. Fails if the scan does not end.
pub(crate) fn scan(
    wire: &mut RespClient,
    kind: &str,
    key: &str,
    mut visit: impl FnMut(&mut RespClient, Vec<(String, String)>),
) {
    let (command, mut cursor) = (format!("{kind:.1}scan"), "0".to_owned());
    for _ in 0..200 {
        let mut page = items(wire.call(&[command.as_bytes(), key.as_bytes(), cursor.as_bytes()]));
        let mut texts = items(page.remove(1)).into_iter().map(|text| text.to_string());
        let pairs = std::iter::from_fn(|| {
            Some((texts.next()?, if kind == "set" { String::new() } else { texts.next()? }))
        });
        visit(wire, pairs.collect());
        cursor = page.remove(0).to_string();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(cursor, "0", "the scan of the {kind} did not end");
}
