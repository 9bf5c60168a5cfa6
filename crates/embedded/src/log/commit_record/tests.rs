//! Tests the encoding of commit records.

use kvstore_types::{Applied, Item, Mutation, RequestHash, WriteBatch};

use super::*;

const LATER: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);

fn key(text: &str) -> Key {
    Key::new(text).expect("a key")
}

/// Returns a record that contains every kind of change.
pub(crate) fn sample() -> CommitRecord {
    let header = |value_len| Header {
        version: 3,
        revision: Revision(300),
        created_at: LATER,
        updated_at: LATER.next(),
        expires_at: Some(LATER.plus_seconds(9)),
        value_len,
    };
    let stored = |is_out_of_line: bool| {
        Some(PreviousEntry {
            revision: Revision(7),
            expires_at: is_out_of_line.then_some(LATER),
            is_out_of_line,
        })
    };
    let typed =
        Value::from_stored(vec![7; 5_000].into(), kvstore_types::MediaType::new("image/png").ok());
    let put = Item {
        key: key("a"),
        mutation: Mutation::Put { value: "1".into(), ttl: None },
        condition: None,
    };
    let batch = WriteBatch::one(put, None);
    let applied = Applied {
        revision: Revision(300),
        stamp: LATER,
        items: Vec::new(),
        values: Vec::new(),
        replayed: false,
    };
    let request = |text| IdempotencyKey::new(text).expect("a key");
    CommitRecord {
        position: Position { revision: Revision(301), stamp: LATER.next() },
        idempotency_bytes: 1 << 40,
        keys: vec![
            KeyChange { key: key("a"), before: None, after: NewState::Put(header(1), "1".into()) },
            KeyChange {
                key: key("é"),
                before: stored(true),
                after: NewState::Put(header(5_000), typed),
            },
            KeyChange {
                key: key("b"),
                before: stored(false),
                after: NewState::Deleted(Revision(301)),
            },
            KeyChange { key: key("c"), before: stored(true), after: NewState::Expired },
        ],
        idempotency_changes: vec![
            IdempotencyChange::Inserted {
                key: request("once"),
                record: IdempotencyRecord::of(RequestHash([9; 32]), &batch, &applied),
                replaced: Some(LATER),
            },
            IdempotencyChange::Evicted { key: request("long-ago"), stamp: LATER },
        ],
        meta: vec![("clock".into(), vec![0; 16])],
    }
}

fn encoded(changes: &CommitRecord) -> (Vec<u8>, Vec<u8>) {
    let mut headers = Vec::new();
    changes.encode_headers(&mut headers);
    (headers, changes.values().flat_map(|value| value.iter().copied()).collect())
}

#[test]
fn commit_record_round_trips() {
    for changes in [sample(), CommitRecord::default()] {
        let (headers, values) = encoded(&changes);
        assert_eq!(CommitRecord::position_from_headers(&headers), Ok(changes.position));
        assert_eq!(CommitRecord::decode(&headers, values.into()), Ok(changes));
    }
}

#[test]
fn truncated_or_padded_records_are_rejected() {
    let (headers, values) = encoded(&sample());
    for end in 0..headers.len() {
        assert!(
            CommitRecord::decode(&headers[..end], values.clone().into()).is_err(),
            "headers truncated to {end} bytes were accepted"
        );
    }
    assert!(
        CommitRecord::decode(&headers, values[1..].to_vec().into()).is_err(),
        "a truncated value was accepted"
    );
    assert!(
        CommitRecord::decode(&headers, [&values[..], &[0]].concat().into()).is_err(),
        "a trailing byte after the values was accepted"
    );
    assert!(
        CommitRecord::decode(&[&headers[..], &[0]].concat(), values.into()).is_err(),
        "a trailing byte after the headers was accepted"
    );
}
