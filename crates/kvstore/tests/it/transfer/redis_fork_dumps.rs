//! Tests the RDB records of KeyDB, Dragonfly, Redis Enterprise, Redis 8.10 and Valkey 9.

use super::{redis_exact_imports::rdb, redis_migration::import};
use crate::support::resp_client::{RespClient, start};

/// The start of the year 2100, in Unix milliseconds and in Dragonfly's seconds.
const LATER: &str = "4102444800000";
const DRAGONFLY_LATER: &str = "2427235200";
const EARLIER: &str = "1700000000000";

/// Encodes a record that consists of some bytes, followed by short strings.
fn record(beginning: &[u8], strings: &[&str]) -> Vec<u8> {
    let mut bytes = beginning.to_vec();
    for string in strings {
        bytes.push(string.len() as u8);
        bytes.extend_from_slice(string.as_bytes());
    }
    bytes
}

fn member_expiry(member: &str, time: &str) -> Vec<u8> {
    let name = record(b"\xfa", &["keydb-subexpire-key", member]);
    [name, record(b"\xfa", &["keydb-subexpire-when", time])].concat()
}

fn file(header: &str, records: &[Vec<u8>]) -> Vec<u8> {
    rdb(&[header.as_bytes(), &records.concat(), b"\0\x04last\x01v"])
}

#[test]
fn fields_keep_their_expiry_times() {
    let keydb = vec![
        record(b"\x04\x01h\x03", &["old", "1", "new", "2", "kept", "3"]),
        member_expiry("old", EARLIER),
        member_expiry("new", LATER),
        record(b"\x02\x01s\x02", &["old", "new"]),
        member_expiry("old", EARLIER),
    ];
    let dragonfly = vec![
        b"\xdc\x01\0\0\0".to_vec(),
        record(
            b"\x1f\x01h\x03",
            &["old", "1", "5", "new", "2", DRAGONFLY_LATER, "kept", "3", "-1"],
        ),
        record(b"\x20\x01s\x02", &["old", "5", "new", "-1"]),
    ];

    for records in [keydb, dragonfly] {
        let (server, _dir) = start(&[]);
        let (stdout, _) = import(&server, &["-"], &file("REDIS0009", &records), 0);
        assert_eq!(stdout, "3 entries stored\n");

        let mut wire = RespClient::connect(&server);
        let times = wire.query("HPEXPIRETIME h FIELDS 3 old new kept");
        assert_eq!(times, format!("[:-2 :{LATER} :-1]"));
        assert_eq!(wire.query("SMISMEMBER s old new"), "[:0 :1]");
    }
}

#[test]
fn key_that_cannot_be_kept_is_skipped_and_reported() {
    let (server, _dir) = start(&[]);
    let members = "has members with expiry times";
    let cron = [&b"\x40\x01k\x01x"[..], &[0; 16], b"\x01\x01a\0"].concat();

    for (records, message) in [
        (vec![record(b"\x02\x01k\x01", &["m"]), member_expiry("m", LATER)], members),
        (vec![record(b"\x03\x01k\x01", &["m", "1"]), member_expiry("m", LATER)], members),
        (vec![record(b"\x20\x01k\x01", &["m", DRAGONFLY_LATER])], members),
        (vec![record(b"\x1e", &["k", "{}"])], "has the type JSON"),
        (vec![cron], "has the type cron"),
    ] {
        let input = file("REDIS0009", &records);
        let (stdout, stderr) = import(&server, &["-"], &input, 2);
        assert_eq!(stdout, "1 entry stored, 1 skipped\n");
        assert!(stderr.contains(message), "{stderr}");

        import(&server, &["-", "--dry-run"], &input, 2);
        import(&server, &["-", "--skip-invalid"], &input, 0);
        assert_eq!(RespClient::connect(&server).query("EXISTS k"), ":0");
    }
}

#[test]
fn statistics_are_skipped_and_hash_templates_are_expanded() {
    let (server, _dir) = start(&[]);
    let listpack = b"\x0f\0\0\0\x03\0\x07\x01\x81x\x02\x81y\x02\xff";
    let records = [
        b"\x79\x05\x6b\x41\x00".to_vec(),
        record(b"\xf2\x07\x02", &["a", "b"]),
        record(b"\x20\x01h\x07", &["x", "y"]),
        [&b"\x1e\x01p\x0f"[..], listpack].concat(),
    ];

    let (stdout, _) = import(&server, &["-"], &file("REDIS0015", &records), 0);
    assert_eq!(stdout, "3 entries stored\n");
    for key in ["h", "p"] {
        let stdout = server.client(&["get", key], b"").stdout;
        assert_eq!(stdout, br#"{"a":"x","b":"y"}"#);
    }
}

#[test]
fn unreadable_file_gets_advice_that_works() {
    let (server, _dir) = start(&[]);
    for (header, record, advice) in [
        ("VALKEY080", b"\xf3", "Wait for the migration to end"),
        ("REDIS0009", b"\x21", "import from the server that wrote the file"),
    ] {
        let (_, stderr) = import(&server, &["-"], &file(header, &[record.to_vec()]), 2);
        assert!(stderr.contains(advice), "{stderr}");
    }
}
