//! Encodes requests for etcd's JSON gateway, where every request is a POST and keys and values are
//! base64-encoded. Reads are linearizable, which is etcd's default.

use base64::{Engine, prelude::BASE64_STANDARD};

use super::parts::{VERSION_AND_HOST, ValuePool, push_body, push_key, push_number};

pub(super) fn get(key: u64, body: &mut Vec<u8>, out: &mut Vec<u8>) {
    body.clear();
    body.extend_from_slice(br#"{"key":""#);
    push_base64_key(key, body);
    body.extend_from_slice(br#""}"#);
    push_request(b"POST /v3/kv/range", body, out);
}

pub(super) fn put(key: u64, value: &[u8], body: &mut Vec<u8>, out: &mut Vec<u8>) {
    body.clear();
    push_pair(key, value, body);
    push_request(b"POST /v3/kv/put", body, out);
}

/// Encodes a range request from `key` to the end of the key space, which etcd represents as a zero
/// byte.
pub(super) fn page(key: u64, entries: usize, body: &mut Vec<u8>, out: &mut Vec<u8>) {
    body.clear();
    body.extend_from_slice(br#"{"key":""#);
    push_base64_key(key, body);
    body.extend_from_slice(br#"","range_end":"AA==","limit":"#);
    push_number(entries, body);
    body.push(b'}');
    push_request(b"POST /v3/kv/range", body, out);
}

pub(super) fn batch(keys: &[u64], values: &ValuePool, body: &mut Vec<u8>, out: &mut Vec<u8>) {
    body.extend_from_slice(br#"{"success":["#);
    for (number, key) in keys.iter().enumerate() {
        body.extend_from_slice(if number == 0 {
            br#"{"request_put":"#
        } else {
            br#",{"request_put":"#
        });
        push_pair(*key, values.nth(number), body);
        body.push(b'}');
    }
    body.extend_from_slice(b"]}");
    push_request(b"POST /v3/kv/txn", body, out);
}

fn push_request(method_and_path: &[u8], body: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(method_and_path);
    out.extend_from_slice(VERSION_AND_HOST);
    push_body(body, out);
}

fn push_pair(key: u64, value: &[u8], body: &mut Vec<u8>) {
    body.extend_from_slice(br#"{"key":""#);
    push_base64_key(key, body);
    body.extend_from_slice(br#"","value":""#);
    push_base64(value, body);
    body.extend_from_slice(br#""}"#);
}

fn push_base64_key(key: u64, out: &mut Vec<u8>) {
    let mut plain = Vec::with_capacity(16);
    push_key(key, &mut plain);
    push_base64(&plain, out);
}

fn push_base64(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let buffer = out.get_mut(start..).unwrap_or_default();
    // The buffer is exactly as long as the padded base64 output, so encoding cannot fail.
    let written = BASE64_STANDARD.encode_slice(bytes, buffer).unwrap_or(0);
    out.truncate(start + written);
}
