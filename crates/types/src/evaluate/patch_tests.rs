//! Tests for how `evaluate` handles patches.

use super::*;
use crate::{Condition, Edit, Expiry, IdempotencyKey, Key, MediaType, Patch, PatchError, Ttl};

const REVISION: Revision = Revision(50);
const STAMP: Timestamp = Timestamp::from_micros(1_000_000_000);

fn patch(name: &str, edit: Edit) -> Item {
    let patch = Patch { edit, expiry: Expiry::Keep, value_bytes_max: 40 };
    Item { key: Key::new(name).unwrap(), mutation: Mutation::Patch(patch), condition: None }
}

fn merge(name: &str, text: &str) -> Item {
    patch(name, Edit::Merge(text.into()))
}

fn json(text: &str) -> Value {
    Value::from_stored(text.to_owned().into(), Some(MediaType::json()))
}

fn stored(expires_at: Option<Timestamp>) -> Option<Header> {
    let at = Timestamp::from_micros(100);
    Some(Header {
        version: 3,
        revision: Revision(7),
        created_at: at,
        updated_at: at,
        expires_at,
        value_len: 1,
    })
}

/// Evaluates a batch as if every key had the same header and value.
fn evaluate_over<'a>(
    batch: &'a WriteBatch,
    header: Option<Header>,
    value: &Value,
) -> Evaluation<'a> {
    let current = vec![header; batch.items().len()];
    evaluate::<()>(batch, &current, |_| Ok(value.clone()), None, REVISION, STAMP).unwrap()
}

fn values(outcome: &Outcome) -> Vec<(usize, &str)> {
    let Outcome::Applied(applied) = outcome else {
        panic!("expected the batch to be applied, found {outcome:?}")
    };
    applied
        .values
        .iter()
        .map(|(index, value)| (*index, std::str::from_utf8(&value.bytes).unwrap()))
        .collect()
}

#[test]
fn patch_applies_to_stored_value_or_reports_reason() {
    let text = Value::from("text");
    let long = format!(r#"{{"a":"{}"}}"#, "b".repeat(40));
    for (edit, stored_value, expected) in [
        (Edit::Increment(2), None, Ok("2")),
        (Edit::Increment(2), Some(json(" 40 ")), Ok("42")),
        (Edit::Increment(-2), Some(json("1")), Ok("-1")),
        (Edit::Increment(1), Some(json("9223372036854775807")), Err(PatchError::SumTooLarge)),
        (Edit::Increment(1), Some(json("1.0")), Err(PatchError::NotInteger)),
        (Edit::Increment(1), Some(text.clone()), Err(PatchError::NotInteger)),
        (Edit::Increment(1), Some("007".into()), Err(PatchError::NotInteger)),
        (Edit::Increment(1), Some("+5".into()), Err(PatchError::NotInteger)),
        (Edit::Increment(1), Some(json(r#""5""#)), Err(PatchError::NotInteger)),
        (Edit::Increment(-6), Some("5\n".into()), Ok("-1")),
        (Edit::Merge(r#"{"a":1}"#.into()), Some(json(r#"{"b":1.0}"#)), Ok(r#"{"b":1.0,"a":1}"#)),
        (Edit::Merge(r#"{"a":1}"#.into()), Some(text.clone()), Err(PatchError::NotJson)),
        (Edit::Merge(r#"{"a":1}"#.into()), None, Err(PatchError::Absent)),
        (Edit::Merge(long), Some(json("{}")), Err(PatchError::TooLarge { bytes: 48 })),
        (Edit::Keep, Some(text), Ok("text")),
        (Edit::Keep, None, Err(PatchError::Absent)),
    ] {
        let case = format!("{edit:?} applied to {stored_value:?}");
        let batch = WriteBatch::one(patch("a", edit), None);
        let evaluation = evaluate_over(
            &batch,
            stored_value.as_ref().and(stored(None)),
            &stored_value.clone().unwrap_or_default(),
        );
        match expected {
            Ok(value) => {
                assert_eq!(values(&evaluation.outcome), [(0, value)], "{case}");
                let written = evaluation
                    .changes
                    .first()
                    .and_then(|change| change.after.clone())
                    .expect("a change");
                assert_eq!(
                    (&*written.1.bytes, written.0.value_len),
                    (value.as_bytes(), value.len() as u64),
                    "{case}"
                );
            }
            Err(reason) => {
                assert_eq!(
                    evaluation.outcome,
                    Outcome::PatchFailed(vec![FailedPatch { index: 0, reason }]),
                    "{case}"
                );
                assert!(evaluation.changes.is_empty() && evaluation.record.is_none(), "{case}");
            }
        }
    }
}

#[test]
fn inapplicable_patch_fails_batch_and_reports_its_index() {
    let put =
        Item { mutation: Mutation::Put { value: "v".into(), ttl: None }, ..patch("a", Edit::Keep) };
    let batch = WriteBatch::new(
        vec![put, patch("b", Edit::Increment(1)), merge("c", "{}"), patch("d", Edit::Keep)],
        None,
    )
    .unwrap();
    let evaluation = evaluate_over(&batch, None, &Value::default());
    let rejected_patches = [2, 3].map(|index| FailedPatch { index, reason: PatchError::Absent });
    assert_eq!(
        (evaluation.outcome, evaluation.changes),
        (Outcome::PatchFailed(rejected_patches.to_vec()), vec![])
    );
}

#[test]
fn conditions_are_checked_before_patch_values_are_read() {
    let item = Item { condition: Some(Condition::Absent), ..merge("a", "{}") };
    let batch = WriteBatch::one(item, None);
    let evaluation =
        evaluate(&batch, &[stored(None)], |_| Err("it was read"), None, REVISION, STAMP).unwrap();
    assert!(matches!(evaluation.outcome, Outcome::ConditionFailed(_)), "{:?}", evaluation.outcome);
    let plain = WriteBatch::one(merge("a", "{}"), None);
    assert_eq!(
        evaluate(&plain, &[stored(None)], |_| Err("it was read"), None, REVISION, STAMP),
        Err("it was read")
    );
}

#[test]
fn incrementing_expired_entry_starts_at_zero_without_expiry() {
    let batch = WriteBatch::one(patch("a", Edit::Increment(1)), None);
    let evaluation = evaluate_over(&batch, stored(Some(STAMP)), &json("40"));
    assert_eq!(values(&evaluation.outcome), [(0, "1")]);
    let Outcome::Applied(Applied { items, .. }) = evaluation.outcome else {
        panic!("expected the batch to be applied")
    };
    let header = items[0].header.unwrap();
    assert_eq!((items[0].kind, header.version, header.expires_at), (Kind::Created, 1, None));
}

#[test]
fn patch_keeps_or_changes_expiry_without_editing_value() {
    let soon = Some(STAMP.plus_seconds(5));
    for (expiry, expected) in [
        (Expiry::Keep, soon),
        (Expiry::Set(None), None),
        (Expiry::Set(Ttl::from_seconds(60).ok()), Some(STAMP.plus_seconds(60))),
    ] {
        let mutation = Mutation::Patch(Patch { edit: Edit::Keep, expiry, value_bytes_max: 4 });
        let batch = WriteBatch::one(
            Item { mutation, ..patch("a", Edit::Keep) },
            IdempotencyKey::new("once").ok(),
        );
        let first = evaluate_over(&batch, stored(soon), &"text".into());
        let Outcome::Applied(original) = first.outcome else {
            panic!("expected the batch to be applied")
        };
        assert_eq!(original.items[0].header.unwrap().expires_at, expected, "{expiry:?}");
        let retry = first.record.unwrap().replay(&batch);
        assert_eq!(retry.items[0].header.unwrap().expires_at, expected, "{expiry:?} on retry");
    }
}

#[test]
fn initial_ttl_applies_only_when_increment_creates_entry() {
    let soon = Some(STAMP.plus_seconds(5));
    let edit = Edit::IncrementFor { by: 2, initial_ttl: Ttl::from_seconds(60).unwrap() };
    for (before, expected) in
        [(None, Some(STAMP.plus_seconds(60))), (stored(soon), soon), (stored(None), None)]
    {
        let batch = WriteBatch::one(patch("a", edit.clone()), IdempotencyKey::new("once").ok());
        let first = evaluate_over(&batch, before, &json("40"));
        assert_eq!(values(&first.outcome), [(0, if before.is_none() { "2" } else { "42" })]);
        let Outcome::Applied(original) = first.outcome else {
            panic!("expected the batch to be applied")
        };
        let retry = first.record.unwrap().replay(&batch);
        for (Applied { items, .. }, case) in [(original, "first"), (retry, "repeat")] {
            assert_eq!(
                items[0].header.unwrap().expires_at,
                expected,
                "{case}, with stored header {before:?}"
            );
        }
    }
}

#[test]
fn increment_preserves_media_type_including_on_retry() {
    let plain = Value::from_stored("7".into(), MediaType::new("text/plain;a=\",\"").ok());
    for stored_values in
        [[Value::from("1"), json("2"), Value::from("3")], [Value::from("1"), plain, json("3")]]
    {
        let items = ["a", "b", "c"].map(|name| patch(name, Edit::Increment(1))).to_vec();
        let batch = WriteBatch::new(items, IdempotencyKey::new("once").ok()).unwrap();
        let key_index = |key: &Key| usize::from(key.as_bytes()[0] - b'a');
        let first = evaluate::<()>(
            &batch,
            &[stored(None); 3],
            |key| Ok(stored_values[key_index(key)].clone()),
            None,
            REVISION,
            STAMP,
        )
        .unwrap();
        let Outcome::Applied(original) = first.outcome else {
            panic!("expected the batch to be applied")
        };
        let types = |values: &[(usize, Value)]| {
            values.iter().map(|(_, value)| value.media_type.clone()).collect::<Vec<_>>()
        };
        assert_eq!(
            types(&original.values),
            stored_values.iter().map(|value| value.media_type.clone()).collect::<Vec<_>>()
        );
        let record = IdempotencyRecord::decode(&first.record.unwrap().encode()).unwrap();
        assert_eq!(record.replay(&batch).values, original.values);
    }
}

/// The request contains only the deltas, so the results must come from the idempotency record.
#[test]
fn retry_returns_original_increment_results() {
    let items =
        vec![patch("a", Edit::Increment(1)), merge("b", "{}"), patch("c", Edit::Increment(-50))];
    let batch = WriteBatch::new(items, IdempotencyKey::new("once").ok()).unwrap();
    let first = evaluate_over(&batch, stored(None), &json("41"));
    assert_eq!(values(&first.outcome), [(0, "42"), (1, "{}"), (2, "-9")]);
    let record = IdempotencyRecord::decode(&first.record.unwrap().encode()).unwrap();
    let retry = evaluate(
        &batch,
        &[None, None, None],
        |_| Err("it was read"),
        Some(&record),
        Revision(60),
        STAMP.next(),
    )
    .unwrap();
    assert_eq!(values(&retry.outcome), [(0, "42"), (2, "-9")]);
    let Outcome::Applied(Applied { replayed: true, items, .. }) = retry.outcome else {
        panic!("expected a replayed outcome")
    };
    assert_eq!(
        items.iter().map(|item| item.header.unwrap().value_len).collect::<Vec<_>>(),
        [2, 0, 2]
    );
}

#[test]
fn different_patches_have_different_request_hashes() {
    let set = |ttl| {
        Mutation::Patch(Patch { edit: Edit::Keep, expiry: Expiry::Set(ttl), value_bytes_max: 40 })
    };
    let items = [
        patch("a", Edit::Keep),
        patch("a", Edit::Increment(1)),
        patch("a", Edit::Increment(2)),
        patch("a", Edit::IncrementFor { by: 1, initial_ttl: Ttl::from_seconds(1).unwrap() }),
        patch("a", Edit::IncrementFor { by: 1, initial_ttl: Ttl::from_seconds(2).unwrap() }),
        merge("a", "{}"),
        merge("a", r#"{"a":1}"#),
        Item { mutation: set(None), ..patch("a", Edit::Keep) },
        Item { mutation: set(Ttl::from_seconds(1).ok()), ..patch("a", Edit::Keep) },
    ];
    let hashes: std::collections::HashSet<_> =
        items.iter().map(|item| RequestHash::of(std::slice::from_ref(item)).0).collect();
    assert_eq!(hashes.len(), items.len());
}
