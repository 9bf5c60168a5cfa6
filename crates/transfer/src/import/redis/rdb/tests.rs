//! Reads files that real servers wrote, corrupt copies of those files, and a few handwritten
//! records. `tests/rdb/README.md` describes the files.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Read},
};

use anyhow::{Result, bail};
use kvstore_types::CollectionKind;

use super::{
    super::visitor::{CollectionTrailer, RedisElement, RedisKey, RedisVisitor},
    read_rdb,
};
use crate::limits::IMPORT_LINE_BYTES_MAX;

/// A description of each key, by database and name.
type Descriptions = BTreeMap<String, String>;

#[derive(Default)]
struct DescribingVisitor {
    keys: Descriptions,
    collection: Option<(RedisKey, CollectionKind, Vec<String>)>,
}

impl DescribingVisitor {
    fn add(&mut self, key: &RedisKey, mut description: String) -> Result<()> {
        if key.name == b"rejected" {
            bail!("the visitor failed");
        }
        description.extend(key.expires_at_millis.map(|time| format!(" until {time}")));
        self.keys.insert(format!("{}/{}", key.database, text(&key.name)), description);
        Ok(())
    }
}

impl RedisVisitor for DescribingVisitor {
    fn string(&mut self, key: &RedisKey, value: &[u8]) -> Result<()> {
        self.add(key, text(value))
    }

    fn begin(&mut self, key: &RedisKey, kind: CollectionKind) -> Result<()> {
        assert!(self.collection.replace((key.clone(), kind, Vec::new())).is_none());
        Ok(())
    }

    fn element(&mut self, element: RedisElement) -> Result<()> {
        self.collection.as_mut().unwrap().2.push(match element {
            RedisElement::Member(member) => text(&member),
            RedisElement::Field(field, value) => format!("{}={}", text(&field), text(&value)),
            RedisElement::ExpiringField(field, value, deadline) => {
                format!("{}={}@{deadline}", text(&field), text(&value))
            }
            RedisElement::Scored(member, score) => format!("{}={score}", text(&member)),
            RedisElement::Entry((millis, sequence), parts) => {
                format!("{millis}-{sequence}:{}", text(&parts.join(&b',')))
            }
        });
        Ok(())
    }

    fn group_record(&mut self, record: kvstore_types::GroupRecord) -> Result<()> {
        if let kvstore_types::GroupRecord::Pending { group, id, .. } = record {
            self.collection.as_mut().unwrap().2.push(format!("+pending={group}/{id}"));
        }
        Ok(())
    }

    fn end(&mut self, trailer: CollectionTrailer) -> Result<()> {
        let (key, kind, mut elements) = self.collection.take().unwrap();
        if !matches!(kind, CollectionKind::List | CollectionKind::Stream) {
            elements.sort();
        }
        elements.extend(trailer.last_id.map(|id| format!("+last={}-{}", id.0, id.1)));
        self.add(&key, format!("{kind:?} {}", elements.join(" ")))
    }

    fn unsupported(&mut self, key: &RedisKey, reason: &str) -> Result<()> {
        self.add(key, reason.to_owned())
    }
}

/// Escapes bytes, and abbreviates a long run of one byte at the start.
fn text(bytes: &[u8]) -> String {
    match bytes.iter().take_while(|byte| **byte == bytes[0]).count() {
        run @ 10.. => format!("{}*{run}{}", text(&bytes[..1]), text(&bytes[run..])),
        _ => bytes.escape_ascii().to_string(),
    }
}

fn describe(mut input: impl BufRead) -> Result<Descriptions> {
    let mut visitor = DescribingVisitor::default();
    read_rdb(&mut input, &mut visitor).map(|()| visitor.keys)
}

#[track_caller]
fn assert_fails(input: impl BufRead, parts: &[&str]) {
    let error = format!("{:#}", describe(input).unwrap_err());
    assert!(parts.iter().all(|part| error.contains(part)), "{error}");
}

fn fixture(server: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/rdb/{server}.rdb", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

const HEADER: &[u8] = b"REDIS0014";
/// The end of a file that has no checksum.
const FOOTER: &[u8] = b"\xff\0\0\0\0\0\0\0\0";

fn file_with(records: &[u8]) -> io::Cursor<Vec<u8>> {
    io::Cursor::new([HEADER, records, FOOTER].concat())
}

const COMMON: &[(&str, &str)] = &[
    ("0/text", "hello"),
    ("0/empty", ""),
    (r"0/binary\xff", r"\x00\r\n\xfe"),
    ("0/int8", "-128"),
    ("0/int16", "-32768"),
    ("0/int32", "-2147483648"),
    ("0/compressed", r"\x00*20000end"),
    ("0/expiring", "soon until 4102444800123"),
    (
        "0/list",
        "List a  0 12 13 -1 127 128 -4096 4095 -32768 32767 -8388608 8388607 -2147483648 \
         2147483647 -9223372036854775808 9223372036854775807",
    ),
    ("0/list:long", "List x*64 64 x*300 300 x*4096 4096 x*16378 16378 x*16384 16384"),
    ("0/set:16", "Set -1 2"),
    ("0/set:32", "Set -1 70000"),
    ("0/set:64", "Set -1 5000000000"),
    ("0/set", "Set 7 a"),
    ("0/zset", "SortedSet 7=3 half=1.5 high=inf low=-inf"),
    ("0/hash", "Hash 1=2 name=Ada"),
    ("0/hash:ttl", "Hash a=1 b=2"),
    ("0/big:list", "List a b 3 larger-than-the-threshold e"),
    ("0/big:set", "Set 7 a"),
    ("0/big:zset", "SortedSet 7=3 half=1.5 high=inf low=-inf"),
    ("0/big:hash", "Hash 1=2 name=Ada"),
    ("0/big:hash:ttl", "Hash a=1 b=2"),
];
const STREAMS: &[(&str, &str)] = &[
    (
        "0/stream",
        "Stream 1-5:a,1,b,2 2-0:a,3,b,4 2-1:c,5 18446744073709551615-0:a,6 \
         +pending=group/1-5 +pending=group/2-0 +last=18446744073709551615-1",
    ),
    ("0/stream:empty", "Stream +last=7-7"),
];
const FIELD_TTLS: &[(&str, &str)] = &[
    ("0/hash:ttl", "Hash a=1@4102444800123 b=2"),
    ("0/big:hash:ttl", "Hash a=1@4102444800123 b=2"),
];
const UNSUPPORTED: &[(&str, &str)] = &[
    ("0/vectors", "has the type vectorset, which kvstore does not support"),
    ("0/array", "has the type array, which kvstore does not support"),
];
const DATABASE_3: &[(&str, &str)] = &[("3/other", "database")];

fn descriptions(groups: &[&[(&str, &str)]]) -> Descriptions {
    groups.concat().into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

#[test]
fn files_from_real_servers_are_read_exactly() {
    for (server, expected) in [
        ("redis-2.6.17", descriptions(&[COMMON, DATABASE_3])),
        ("redis-6.2.5", descriptions(&[COMMON, DATABASE_3, STREAMS])),
        ("redis-7.0.15", descriptions(&[COMMON, DATABASE_3, STREAMS])),
        ("redis-7.4.7", descriptions(&[COMMON, &[("0/other", "database")], STREAMS, FIELD_TTLS])),
        ("redis-8.8.0", descriptions(&[COMMON, DATABASE_3, STREAMS, FIELD_TTLS, UNSUPPORTED])),
        ("valkey-9.1.0", descriptions(&[COMMON, DATABASE_3, STREAMS, FIELD_TTLS])),
    ] {
        for buffer_size in [1, 3, 8192] {
            let file = fixture(server);
            let keys = describe(BufReader::with_capacity(buffer_size, file.as_slice()));
            assert_eq!(keys.unwrap(), expected, "{server}");
        }
    }
}

#[test]
fn every_truncation_is_reported_with_its_offset() {
    let file = fixture("redis-8.8.0");
    for size in 0..file.len() {
        assert_fails(&file[..size], &[&format!("ends unexpectedly at byte {size},")]);
    }
}

#[test]
fn every_changed_byte_is_an_error() {
    for server in ["redis-2.6.17", "redis-8.8.0"] {
        let file = fixture(server);
        for at in 0..file.len() {
            for mask in [0x01, 0xff] {
                let mut changed = file.clone();
                changed[at] ^= mask;
                let is_version = (5..HEADER.len()).contains(&at);
                assert_fails(changed.as_slice(), &[if is_version { "RDB file" } else { " byte " }]);
            }
        }
    }
}

#[test]
fn the_checksum_is_verified_unless_it_is_zero() {
    let mut file = fixture("redis-7.0.15");
    let at = file.windows(5).position(|window| window == b"hello").unwrap();
    file[at] = b'j';
    let end = file.len() - 8;
    assert_fails(file.as_slice(), &[&format!("the checksum at byte {end} does not match")]);
    file[end..].fill(0);
    assert_eq!(describe(file.as_slice()).unwrap()["0/text"], "jello");
}

#[test]
fn only_the_marker_of_redis_cli_may_follow_the_end() {
    let file = fixture("redis-6.2.5");
    let (marker, command) = (&[b'a'; 40][..], &b"*2\r\n$3\r\nDEL\r\n$4\r\ntext\r\n"[..]);
    assert!(describe(file.chain(marker)).is_ok());
    for rest in [command, &[marker, command].concat()] {
        assert_fails(file.chain(rest), &[&format!("byte {}", file.len()), "AOF", "--from-redis"]);
    }
}

#[test]
fn unknown_versions_and_types_are_named() {
    for (file, name) in [
        (&b"REDIS0005"[..], "version 5,"),
        (b"REDIS0018", "version 18,"),
        (b"VALKEY082", "version 82,"),
        (b"REDIS0017\x24", "type 36 at byte 9,"),
        (b"REDIS0012\x16", "type 22 at byte 9,"),
        (b"VALKEY080\x18", "type 24 at byte 9,"),
        (b"REDIS0009\xc9", "type 201 at byte 9,"),
    ] {
        assert_fails(file, &[name, "--from-redis", "the server that wrote the file"]);
    }
}

#[test]
fn an_expiry_time_applies_to_the_next_key_despite_records_in_between() {
    let seconds = &b"\xfd\x00\x94\x35\x77"[..];
    let fields = b"\x01\x05\x02\x05\x03four\x04eight...\x05\x01s\x00";
    let (module_aux, key_metadata) = (b"\xf7\x01", b"\xf3\x01name");
    let keys = b"\x00\x01a\x011\x00\x01b\x012";
    let records = [module_aux, &fields[..], seconds, key_metadata, fields, keys].concat();
    assert_eq!(
        describe(file_with(&records)).unwrap(),
        descriptions(&[&[("0/a", "1 until 2000000000000"), ("0/b", "2")]])
    );
}

#[test]
fn a_string_value_over_the_limit_is_skipped() {
    let size = u32::try_from(IMPORT_LINE_BYTES_MAX + 1).unwrap();
    let start = [HEADER, b"\x00\x05plain\x80", &size.to_be_bytes()].concat();
    let end = [b"\x00\x03lzf\xc3\x01\x80", &size.to_be_bytes()[..], b"?\x00\x01a\x011", FOOTER];
    let file = start.chain(io::repeat(0).take(size.into())).chain(io::Cursor::new(end.concat()));
    let reason =
        &*format!("has a value of {size} bytes, which exceeds the limit of {} bytes", size - 1);
    assert_eq!(
        describe(BufReader::new(file)).unwrap(),
        descriptions(&[&[("0/plain", reason), ("0/lzf", reason), ("0/a", "1")]])
    );
}

#[test]
fn invalid_data_is_an_error_even_without_a_checksum() {
    for (records, message) in [
        (
            &b"\x01\x01k\x01\xc3\x01\x80\x7f\0\0\0?"[..],
            "2130706432 bytes at byte 13, which exceeds",
        ),
        (b"\x00\x01k\x81\xff\xff\xff\xff\xff\xff\xff\xff", "ends unexpectedly"),
        (b"\x0e\x01k\x81\xff\xff\xff\xff\xff\xff\xff\xff", "at byte 21: a length is invalid"),
        (b"\x00\x01k\xc3\x02\x03\x20\x00", "at byte 12: a compressed string is invalid"),
        (b"\x03\x01k\x01\x01m\xfd", "at byte 15: a score is not a number"),
        (b"\x0b\x01k\x08\0\0\0\0\0\0\0\0", "at byte 12: an intset is invalid"),
        (b"\x10\x01k\x09\x09\0\0\0\x01\0\x05\x01\xff", "at byte 12: a listpack is invalid"),
    ] {
        assert_fails(file_with(records), &[message]);
    }
}

#[test]
fn errors_from_the_visitor_are_returned_unchanged() {
    let error = describe(file_with(b"\x00\x08rejected\x00")).unwrap_err();
    assert_eq!(format!("{error:#}"), "the visitor failed");
}
