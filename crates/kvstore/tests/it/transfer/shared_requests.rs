//! Tests that imports and `kvstore undo` send small collections in shared requests, and that each
//! collection still has its own result.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{redis_exact_imports::rdb, redis_migration::import};
use crate::{
    monitoring::keys_and_clients::{cli, fields},
    support::{
        expiring_hashes::{FAR_MS, expiring},
        list_proxy::{ListFault, ListProxy},
        resp_client::{RespClient, port, start},
        running::ServerProcess,
    },
};

const KEYS: usize = 600;

/// Returns an append line for each of the keys `k0`, `k1` and so on.
fn append_lines(count: usize, append: impl Fn(usize) -> Value) -> String {
    let line = |number| json!({ "key": format!("k{number}"), "append": append(number) });
    (0..count).map(|number| line(number).to_string() + "\n").collect()
}

fn expiring_hash(_number: usize) -> Value {
    json!({ "type": "hash", "replace": true, "elements": [["a", "1"], expiring("b", "2", FAR_MS)] })
}

/// Returns a list that is just too long for one entry.
fn paged_list(_number: usize) -> Value {
    json!({ "type": "list", "replace": true, "elements": vec!["a"; 129] })
}

/// Starts a server in which a Lua statement has created each `key`.
fn source_of(statement: &str) -> (ServerProcess, TempDir) {
    let (source, dir) = start(&[]);
    let script = format!("for n = 1, {KEYS} do local key = 'k' .. n; {statement} end");
    assert_eq!(RespClient::connect(&source).eval(&script), "nil");
    (source, dir)
}

/// Starts a server with these lines, and returns the path of its backup.
fn backup_of(lines: &str) -> (String, TempDir) {
    let (source, dir) = start(&[]);
    import(&source, &["-"], lines.as_bytes(), 0);
    let backup = dir.path().join("backup").display().to_string();
    cli(&source, &format!("backup {backup}"), 0);
    source.stop();
    (backup, dir)
}

#[track_caller]
fn assert_import_shares_requests(case: &str, arguments: &[&str], input: &[u8]) {
    let (server, _dir) = start(&[]);
    let proxy = ListProxy::start(&server, ListFault::None);

    let (stdout, _) = import(&server, &[arguments, &["--url", &proxy.url()]].concat(), input, 0);
    assert_eq!(stdout, format!("{KEYS} entries stored\n"), "{case}");
    assert_eq!(RespClient::connect(&server).query("DBSIZE"), format!(":{KEYS}"), "{case}");
    assert!(proxy.posts() < KEYS / 2, "{case}: {} requests", proxy.posts());
}

#[test]
fn import_of_a_file_shares_requests() {
    let hashes = append_lines(KEYS, expiring_hash);
    // Each hash ends the batch of the strings in front of it.
    let mixed: String = (append_lines(KEYS / 2, expiring_hash).lines().enumerate())
        .map(|(number, hash)| format!("{{\"key\":\"s{number}\",\"value\":\"v\"}}\n{hash}\n"))
        .collect();

    let mut dump = b"VALKEY080".to_vec();
    for number in 0..KEYS {
        dump.extend(format!("\x16\x04k{number:03}\x01\x01a\x011").bytes());
        dump.extend(FAR_MS.to_le_bytes());
    }

    for (case, arguments, input) in [
        ("hashes", &["-"][..], hashes.as_bytes()),
        ("with metadata", &["-", "--with-metadata"], hashes.as_bytes()),
        ("hashes between strings", &["-"], mixed.as_bytes()),
        ("paged lists", &["-"], append_lines(KEYS, paged_list).as_bytes()),
        ("RDB", &["-"], &rdb(&[&dump])),
    ] {
        assert_import_shares_requests(case, arguments, input);
    }
}

#[test]
fn import_from_a_running_server_shares_requests() {
    let hash = "redis.call('HSETEX', key, 'EX', 9000, 'FIELDS', 1, 'a', 1)";
    let stream = "redis.call('XGROUP', 'CREATE', key, 'g', '0', 'MKSTREAM')";

    for statement in [hash, stream] {
        let (source, _dir) = source_of(statement);
        let url = format!("redis://127.0.0.1:{}", port(&source));
        assert_import_shares_requests(statement, &["--from-redis", &url], b"");
    }
}

#[test]
fn undo_shares_requests() {
    let (backup, _source_dir) = backup_of(&append_lines(KEYS, expiring_hash));
    let (server, _dir) = start(&[]);
    let proxy = ListProxy::start(&server, ListFault::None);

    let undo = format!("undo {backup} --prefix k --url {}", proxy.url());
    assert_eq!(fields(&server, &undo, "/copied /kept"), json!([KEYS, 0]));
    assert_eq!(RespClient::connect(&server).query("DBSIZE"), format!(":{KEYS}"));
    // Each hash takes two writes.
    assert!(proxy.posts() < KEYS, "{} requests", proxy.posts());
}

/// Imports appends that would show if they were applied twice, and undoes as many hashes. Returns
/// the number of lists that each command has sent.
fn lists_despite(fault: ListFault, flags: &[&str]) -> [usize; 2] {
    const COUNT: usize = 200;
    let (server, _dir) = start(flags);
    let mut wire = RespClient::connect(&server);

    let proxy = ListProxy::start(&server, fault);
    let lines = append_lines(COUNT, |_| json!({ "type": "list", "elements": ["a"] }));
    import(&server, &["-", "--url", &proxy.url()], lines.as_bytes(), 0);
    for number in 0..COUNT {
        assert_eq!(wire.query(&format!("LLEN k{number}")), ":1", "{fault:?}");
    }

    // A commit that ran twice would find its own key, and count it as kept.
    let undo_proxy = ListProxy::start(&server, fault);
    let (backup, _source_dir) = backup_of(&append_lines(COUNT, expiring_hash));
    let undo = format!("undo {backup} --prefix k --into h --retries 5 --url {}", undo_proxy.url());
    assert_eq!(fields(&server, &undo, "/copied /kept"), json!([COUNT, 0]), "{fault:?}");
    for number in 0..COUNT {
        let deadlines = wire.query(&format!("HPEXPIRETIME h{number} FIELDS 2 a b"));
        assert_eq!(deadlines, format!("[:-1 :{FAR_MS}]"), "{fault:?}");
    }

    [proxy.lists(), undo_proxy.lists()]
}

#[test]
fn writes_travel_separately_if_the_route_for_lists_is_closed() {
    for (fault, flags) in [
        (ListFault::None, &["--disable-calls"][..]),
        (ListFault::Blocked(403), &[]),
        (ListFault::Blocked(404), &[]),
        (ListFault::Reset, &[]),
    ] {
        assert_eq!(lists_despite(fault, flags), [0, 0], "{fault:?}");
    }
}

#[test]
fn writes_are_applied_once_if_their_list_fails() {
    for fault in [
        ListFault::LostOnce,
        ListFault::RejectedOnce(413),
        ListFault::RejectedOnce(429),
        ListFault::RejectedOnce(503),
    ] {
        let lists = lists_despite(fault, &[]);
        assert!(!lists.contains(&0), "{fault:?} was not injected: {lists:?}");
    }
}

#[test]
fn rejected_collection_in_a_list_fails_alone() {
    let invalid = json!({ "type": "hash", "replace": true, "elements": ["no pair"] });
    let append = |number| if number == 300 { invalid.clone() } else { expiring_hash(number) };
    let lines = append_lines(KEYS, append);

    let (server, _dir) = start(&[]);
    let proxy = ListProxy::start(&server, ListFault::None);
    let url = proxy.url();
    let (_, stderr) = import(&server, &["-", "--url", &url], lines.as_bytes(), 2);
    assert!(stderr.contains("\"k300\" at line 301 failed and was not stored"), "{stderr}");
    assert!(proxy.lists() > 0);

    let output = server.client(&["import", "-", "--skip-invalid", "--url", &url], lines.as_bytes());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("line 301: the whole collection \"k300\" was skipped"), "{stderr}");
    assert_eq!(RespClient::connect(&server).query("DBSIZE"), format!(":{}", KEYS - 1));
}
