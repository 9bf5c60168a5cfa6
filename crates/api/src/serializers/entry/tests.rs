//! Tests that serialized entries match the wire format.

use std::{pin::Pin, task::Context};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt;
use kvstore_service::Budget;
use kvstore_types::{Entry, Header, Key, MediaType, Revision, Timestamp, WireEntry};

use super::*;

fn entry(value: impl Into<Bytes>) -> Entry {
    let value = value.into();
    let time = Timestamp::from_micros(1_795_381_200_000_000);
    let header = Header {
        version: 1,
        revision: Revision(42),
        created_at: time,
        updated_at: time,
        expires_at: None,
        value_len: value.len() as u64,
    };
    Entry::new(Key::new("user:\"1").unwrap(), header, value.into())
}

#[test]
fn entry_matches_the_wire_format() {
    let mut out = Vec::new();
    write_entry(&mut out, &entry("Ada\n"));
    let expected = concat!(
        r#"{"key":"user:\"1","value":"Ada\n","version":1,"revision":42,"#,
        r#""created_at":"2026-11-22T21:00:00.000000Z","updated_at":"2026-11-22T21:00:00.000000Z"}"#
    );
    assert_eq!(String::from_utf8(out).unwrap(), expected);
}

#[test]
fn serialized_fields_match_the_wire_type() {
    let mut full = Entry { media_type: MediaType::new("a/b").ok(), ..entry(vec![0xff]) };
    full.header.expires_at = Some(full.header.created_at);
    let required = WireEntry::FIELDS
        .iter()
        .filter(|field| !field.is_optional)
        .map(|field| field.name)
        .collect();
    for (entry, names) in [(full, WireEntry::NAMES.to_vec()), (entry("Ada"), required)] {
        let mut out = Vec::new();
        write_entry(&mut out, &entry);
        let read = WireEntry::parse(str::from_utf8(&out).unwrap(), |name, _| {
            Err(format!("unknown field {name}"))
        })
        .unwrap();
        assert_eq!(read.fields().map(|(name, _)| name).collect::<Vec<_>>(), names);
    }
}

#[test]
fn every_ascii_byte_is_escaped_and_distinct_timestamps_are_written() {
    let mut out = Vec::new();
    for byte in 0..=0x7f_u8 {
        let text = format!("before {} after", char::from(byte));
        out.clear();
        write_escaped(&mut out, &text);
        assert_eq!(
            format!("\"{}\"", String::from_utf8_lossy(&out)),
            serde_json::to_string(&text).unwrap(),
            "byte {byte}"
        );
    }
    let mut updated = entry("Ada");
    updated.header.updated_at = Timestamp::from_micros(1_795_381_200_000_007);
    out.clear();
    write_entry(&mut out, &updated);
    let parsed: serde_json::Value = serde_json::from_slice(&out).unwrap();
    assert_eq!(parsed["created_at"], "2026-11-22T21:00:00.000000Z");
    assert_eq!(parsed["updated_at"], "2026-11-22T21:00:00.000007Z");
}

#[test]
fn chunked_body_preserves_every_value() {
    let long_text = "añ\"日本".repeat(40_000);
    let long_bytes: Vec<u8> = (0..200_000_u32).map(|at| (at * 7 + at / 251) as u8).collect();
    let long_json = Entry {
        media_type: Some(MediaType::json()),
        ..entry(format!("[{}1]", "1.10, ".repeat(40_000)))
    };
    let elements =
        [entry("short"), entry(long_text.clone()), entry(long_bytes.clone()), entry(""), long_json]
            .map(ArrayElement::Entry);
    let elements = elements
        .into_iter()
        .chain([ArrayElement::Null, ArrayElement::Json(b"{}".to_vec())])
        .collect();
    let body =
        array_body(b"[".to_vec(), elements, b"]".to_vec(), Budget::default().empty_reservation());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let bytes = runtime.block_on(body.collect()).unwrap().to_bytes();
    let parsed: Vec<serde_json::Value> = serde_json::from_slice(&bytes).unwrap();
    assert_eq!(parsed[0]["value"], "short");
    assert_eq!(parsed[1]["value"], *long_text);
    assert_eq!(parsed[2]["encoding"], "base64");
    assert_eq!(STANDARD.decode(parsed[2]["value"].as_str().unwrap()).unwrap(), long_bytes);
    assert_eq!(parsed[3]["value"], "");
    assert_eq!(
        (parsed[4]["value"].as_array().unwrap().len(), &parsed[4]["content_type"]),
        (40_001, &"application/json".into())
    );
    assert!(parsed[5].is_null() && parsed[6].is_object());
}

#[test]
fn chunked_body_yields_between_chunks() {
    let page = (0..2_000).map(|_| entry("short")).collect();
    for entries in [page, vec![entry("long".repeat(100_000))]] {
        let elements = Vec::into_iter(entries).map(ArrayElement::Entry).collect();
        let mut body = array_body(Vec::new(), elements, Vec::new(), ());
        let mut context = Context::from_waker(std::task::Waker::noop());
        let is_ready = [(); 4].map(|()| Pin::new(&mut body).poll_frame(&mut context).is_ready());
        assert_eq!(is_ready, [true, false, true, false]);
    }
}
